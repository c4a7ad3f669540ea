//! What Compose's labels and files tell about a container.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

pub type Labels = BTreeMap<String, String>;

pub const PROJECT: &str = "com.docker.compose.project";
pub const SERVICE: &str = "com.docker.compose.service";
pub const FILES: &str = "com.docker.compose.project.config_files";

/// Returns `PROJECT/SERVICE/NUMBER`, which a container shares with its successors. Those of `compose run` have none.
pub(crate) fn slot(labels: &Labels) -> Option<String> {
    if labels.get("com.docker.compose.oneoff")? != "False" {
        return None;
    }
    let number = labels.get("com.docker.compose.container-number")?;
    Some(format!(
        "{}/{}/{number}",
        labels.get(PROJECT)?,
        labels.get(SERVICE)?
    ))
}

#[derive(Deserialize)]
struct File {
    include: Option<Value>,
    #[serde(default)]
    services: BTreeMap<String, Value>,
}

/// Whether other services have to be on the same node as a container. They may need this manager's files, or further volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Company {
    #[default]
    Alone,
    Unknown,
    Followed,
}

pub fn company(service: &str, files: &[String]) -> Company {
    let mut all = Vec::new();
    for text in files {
        match serde_saphyr::from_str(text) {
            Ok(File {
                include: None,
                services,
            }) => all.extend(services),
            _ => return Company::Unknown,
        }
    }
    let (own, others): (Vec<_>, Vec<_>) = all.iter().partition(|(name, _)| name == service);
    let volumes = Vec::from_iter(own.iter().flat_map(|(_, definition)| sources(definition)));
    let is_tied = |other: &Value| {
        let mut lenders = other["volumes_from"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        lenders.any(|lender| lender.split(':').next() == Some(service))
            || ["network_mode", "pid", "ipc"]
                .iter()
                .any(|key| other[key] == format!("service:{service}"))
            || sources(other).any(|source| volumes.contains(&source))
    };
    if others.iter().any(|(_, other)| is_tied(other)) {
        Company::Followed
    } else if own.is_empty()
        || all
            .iter()
            .any(|(_, definition)| !definition["extends"].is_null())
    {
        Company::Unknown
    } else {
        Company::Alone
    }
}

fn sources(service: &Value) -> impl Iterator<Item = &str> {
    let mounts = service["volumes"].as_array().into_iter().flatten();
    mounts.filter_map(|mount| match mount.as_str() {
        Some(short) => Some(short.split_once(':')?.0),
        None => mount["source"].as_str(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_stands_alone_unless_another_may_need_its_node() {
        let first = "x-db: &db {volumes: ['data:/data']}\nservices: {db: {<<: *db}}";
        for (second, expected) in [
            ("services: {web: {volumes: ['html:/data']}}", Company::Alone),
            (
                "services: {backup: {volumes: [{source: data}]}}",
                Company::Followed,
            ),
            (
                "services: {backup: {volumes_from: [db]}}",
                Company::Followed,
            ),
            (
                "services: {probe: {network_mode: 'service:db'}}",
                Company::Followed,
            ),
            ("services: {copy: {extends: db}}", Company::Unknown),
            ("include: [more.yaml]", Company::Unknown),
            ("services: [", Company::Unknown),
        ] {
            assert_eq!(
                company("db", &[first.into(), second.into()]),
                expected,
                "{second}"
            );
        }
        assert_eq!(company("db", &[]), Company::Unknown);
    }
}
