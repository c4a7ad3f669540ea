//! Finds the managers' objects by id, name or prefix, and filters their listings.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::reference::{self, Unresolved};
use engine_types::{Error, Filters, Result};
use raft_store::Objects;
use raft_store::State;
use swarm_wire::pb;

/// An object that can be found by name and filtered by label.
pub trait Named {
    const KIND: &'static str;
    fn id(&self) -> &str;
    fn annotations(&self) -> Option<&pb::Annotations>;
    fn name(&self) -> Cow<'_, str> {
        self.annotations().map_or("", |a| a.name.as_str()).into()
    }
    fn labels(&self) -> BTreeMap<String, String> {
        self.annotations().map_or_default(|a| a.labels.clone())
    }
}

macro_rules! named {
    ($($t:ident = $kind:literal),*) => {
        $(impl Named for pb::$t {
            const KIND: &'static str = $kind;
            fn id(&self) -> &str { &self.id }
            fn annotations(&self) -> Option<&pb::Annotations> { self.spec.as_ref().and_then(|s| s.annotations.as_ref()) }
        })*
    };
}
named!(
    Service = "service",
    Network = "network",
    Secret = "secret",
    Config = "config"
);

impl Named for pb::Task {
    const KIND: &'static str = "task";
    fn id(&self) -> &str {
        &self.id
    }
    /// The annotations of the task's service: a task has none of its own.
    fn annotations(&self) -> Option<&pb::Annotations> {
        self.service_annotations.as_ref()
    }
    fn name(&self) -> Cow<'_, str> {
        swarm::task_name(self).into()
    }
}

impl Named for pb::Node {
    const KIND: &'static str = "node";
    fn id(&self) -> &str {
        &self.id
    }
    fn annotations(&self) -> Option<&pb::Annotations> {
        self.spec.as_ref().and_then(|s| s.annotations.as_ref())
    }
    fn name(&self) -> Cow<'_, str> {
        let description = self.description.as_ref();
        description.map_or("", |d| d.hostname.as_str()).into()
    }
}

/// Finds an object by id, then by name, then by a prefix of the id. Fails if several match.
pub fn find<T: Named>(table: &Objects<T>, reference: &str) -> Result<Arc<T>> {
    if let Some(found) = table.get(reference) {
        return Ok(found.clone());
    }
    match reference::find(
        table.values(),
        reference,
        |o| o.id(),
        |o| o.name() == reference,
    ) {
        Ok(found) => Ok(found.clone()),
        Err(Unresolved::Unknown) => Err(Error::not_found(format!(
            "{} {reference} not found",
            T::KIND
        ))),
        Err(Unresolved::Names(n) | Unresolved::Prefixes(n)) => Err(Error::invalid(format!(
            "{} {reference} is ambiguous ({n} matches found)",
            T::KIND
        ))),
    }
}

/// Finds `SERVICE`, `SERVICE.SLOT`, or the slot of a task that is given by its full name or id.
pub fn find_slot(view: &State, reference: &str) -> Result<(Arc<pb::Service>, Option<String>)> {
    let mut parts = reference.split('.');
    let error = match find(&view.services, parts.next().unwrap_or_default()) {
        Ok(service) => return Ok((service, parts.next().map(str::to_owned))),
        Err(error) => error,
    };
    // A shorter word is more likely a mistyped service.
    let task = find(&view.tasks, reference)
        .ok()
        .filter(|_| reference.len() >= 12);
    let task = task.ok_or(error)?;
    Ok((
        find(&view.services, &task.service_id)?,
        Some(task.slot.to_string()),
    ))
}

/// Applies the filters that all listings have: prefixes of id and name, exact names, labels.
pub fn matches<T: Named>(object: &T, filters: &Filters) -> bool {
    filters.any("id", |id| object.id().starts_with(id))
        && filters.any("name", |name| object.name().starts_with(name))
        && filters.any("names", |name| object.name() == name)
        && filters.labels_match("label", &object.labels())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(id: &str, name: &str) -> (String, Arc<pb::Service>) {
        let annotations = Some(pb::Annotations {
            name: name.into(),
            ..Default::default()
        });
        let spec = Some(pb::ServiceSpec {
            annotations,
            ..Default::default()
        });
        (
            id.into(),
            Arc::new(pb::Service {
                id: id.into(),
                spec,
                ..Default::default()
            }),
        )
    }

    #[test]
    fn tasks_are_found_by_own_name_and_labels_of_the_service() {
        let task = pb::Task {
            id: "t1".into(),
            slot: 2,
            service_annotations: Some(pb::Annotations {
                name: "shop_web".into(),
                labels: [("com.docker.stack.namespace".into(), "shop".into())].into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        for (key, value, expected) in [
            ("label", "com.docker.stack.namespace=shop", true),
            ("label", "com.docker.stack.namespace=other", false),
            ("name", "shop_web.2", true),
            ("name", "shop_web.3", false),
            ("names", "shop_web.2", false),
            ("names", "shop_web.2.t1", true),
        ] {
            let filters = Filters([(key.to_owned(), vec![value.to_owned()])].into());
            assert_eq!(matches(&task, &filters), expected, "{key}={value}");
        }
        let table: Objects<pb::Task> = [(task.id.clone(), Arc::new(task))].into_iter().collect();
        assert_eq!(find(&table, "shop_web.2.t1").unwrap().id, "t1");
    }

    #[test]
    fn objects_are_found_by_id_name_and_prefix() {
        let table: Objects<pb::Service> = [
            service("abc1", "web"),
            service("abd2", "db"),
            service("xyz3", "abc1"),
        ]
        .into_iter()
        .collect();
        let check = |reference: &str, want: Result<&str, &str>| {
            let found = find(&table, reference)
                .map(|s| s.id.clone())
                .map_err(|e| e.message);
            assert_eq!(
                found.as_deref().map_err(String::as_str),
                want,
                "{reference}"
            );
        };
        check("abc1", Ok("abc1"));
        check("web", Ok("abc1"));
        check("abd", Ok("abd2"));
        check("ab", Err("service ab is ambiguous (2 matches found)"));
        check("nope", Err("service nope not found"));
        check("", Err("service  not found"));
    }
}
