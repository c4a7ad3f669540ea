//! Finds the short names of a stack's services that other stacks use too.
//!
//! Tasks learn names from running tasks. With this list, they know that `db` is their own stack's even while it has none.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::State;
use swarm_wire::pb;

/// A name of a service on a network.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Alias {
    name: String,
    network: String,
}

#[derive(Clone, Default, PartialEq)]
struct Member {
    /// Empty for a service that is in no stack.
    stack: String,
    networks: BTreeSet<String>,
    aliases: BTreeSet<Alias>,
}

impl Member {
    fn of(service: &pb::Service) -> Self {
        let mut member = Self::default();
        let Some(spec) = &service.spec else {
            return member;
        };
        let annotations = spec.annotations.clone().unwrap_or_default();
        policy::stack(&annotations.labels).clone_into(&mut member.stack);
        let of_tasks = spec.task.iter().flat_map(|task| &task.networks);
        for attachment in of_tasks.chain(&spec.networks) {
            member.networks.insert(attachment.target.clone());
            // The full name of a stack's service is its own anyway.
            let plain_name = member.stack.is_empty().then_some(&annotations.name);
            let names = attachment.aliases.iter().chain(plain_name);
            member.aliases.extend(names.map(|name| Alias {
                name: name.to_lowercase(),
                network: attachment.target.clone(),
            }));
        }
        member
    }
}

#[derive(Default)]
pub struct StackNames {
    /// By the id of the service.
    members: BTreeMap<String, Member>,
    services: ByStack,
    /// The services that have an alias.
    owners: BTreeMap<Alias, ByStack>,
    /// The services on each network.
    attached: BTreeMap<String, ByStack>,
}

/// Ids of services, by their stack.
type ByStack = BTreeMap<String, BTreeSet<String>>;

impl StackNames {
    /// Takes note of services that may be new, changed or gone. Returns the services whose lists may change with them.
    pub fn update(&mut self, state: &State, ids: &BTreeSet<String>) -> BTreeSet<String> {
        let mut stacks = BTreeSet::from_iter(ids.iter().flat_map(|id| self.update_one(state, id)));
        stacks.remove("");
        let services = stacks.iter().filter_map(|stack| self.services.get(stack));
        services.flatten().cloned().collect()
    }

    /// Returns the stacks that the change concerns.
    fn update_one(&mut self, state: &State, id: &str) -> BTreeSet<String> {
        let new = state.services.get(id).map(|service| Member::of(service));
        if new.as_ref() == self.members.get(id) {
            return BTreeSet::new();
        }
        let mut stacks = BTreeSet::new();
        if let Some(old) = self.members.remove(id) {
            stacks.extend(self.affected_stacks(&old));
            remove(&mut self.services, &old.stack, id);
            for alias in &old.aliases {
                remove_below(&mut self.owners, alias, &old.stack, id);
            }
            for network in &old.networks {
                remove_below(&mut self.attached, network, &old.stack, id);
            }
        }
        if let Some(new) = new {
            let add = |index: &mut ByStack| {
                index
                    .entry(new.stack.clone())
                    .or_default()
                    .insert(id.into());
            };
            add(&mut self.services);
            for alias in &new.aliases {
                add(self.owners.entry(alias.clone()).or_default());
            }
            for network in &new.networks {
                add(self.attached.entry(network.clone()).or_default());
            }
            stacks.extend(self.affected_stacks(&new));
            self.members.insert(id.into(), new);
        }
        stacks
    }

    /// Lists the service's stack. If the service brings a stranger's name to a network, that also concerns the other stacks there.
    fn affected_stacks(&self, member: &Member) -> BTreeSet<String> {
        let mut stacks = BTreeSet::from([member.stack.clone()]);
        for alias in &member.aliases {
            // With more owners, every stack has a stranger anyway.
            let is_news = self
                .owners
                .get(alias)
                .is_some_and(|owners| owners.len() <= 2);
            if is_news && let Some(attached) = self.attached.get(&alias.network) {
                stacks.extend(attached.keys().cloned());
            }
        }
        stacks
    }

    /// Lists the names that the service's stack has on the service's networks, and that a stranger has on one of them too.
    pub fn contested(&self, id: &str) -> BTreeSet<&str> {
        let Some(own) = self.members.get(id).filter(|own| !own.stack.is_empty()) else {
            return BTreeSet::new();
        };
        let has_stranger = |name: &str| {
            own.networks.iter().any(|network| {
                let alias = Alias {
                    name: name.into(),
                    network: network.clone(),
                };
                let mut stacks = self.owners.get(&alias).into_iter().flat_map(BTreeMap::keys);
                stacks.any(|stack| *stack != own.stack)
            })
        };
        let siblings = self.services.get(&own.stack).into_iter().flatten();
        let aliases = siblings
            .filter_map(|id| self.members.get(id))
            .flat_map(|member| &member.aliases);
        let reached = aliases.filter(|alias| own.networks.contains(&alias.network));
        reached
            .map(|alias| alias.name.as_str())
            .filter(|name| has_stranger(name))
            .collect()
    }
}

fn remove_below<K: Ord>(index: &mut BTreeMap<K, ByStack>, key: &K, stack: &str, id: &str) {
    if let Some(services) = index.get_mut(key) {
        remove(services, stack, id);
        if services.is_empty() {
            index.remove(key);
        }
    }
}

fn remove(index: &mut ByStack, key: &str, id: &str) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use raft_store::Tx;

    use super::*;

    /// A stack, and pairs of a network and an alias.
    type Service = (&'static str, Vec<(&'static str, &'static str)>);

    fn state(services: &BTreeMap<String, Service>) -> State {
        let mut tx = Tx::new(State::default(), SystemTime::UNIX_EPOCH);
        for (id, (stack, aliases)) in services {
            let attach = |(network, alias): &(&str, &str)| pb::NetworkAttachmentConfig {
                target: network.to_string(),
                aliases: vec![alias.to_string()],
                ..Default::default()
            };
            let spec = pb::ServiceSpec {
                annotations: Some(pb::Annotations {
                    name: id.clone(),
                    labels: [("com.docker.stack.namespace".into(), stack.to_string())].into(),
                    ..Default::default()
                }),
                networks: aliases.iter().map(attach).collect(),
                ..Default::default()
            };
            let service = pb::Service {
                id: id.clone(),
                spec: Some(spec),
                ..Default::default()
            };
            tx.create(service).unwrap();
        }
        tx.state().clone()
    }

    fn names_of(services: &BTreeMap<String, Service>) -> StackNames {
        let mut names = StackNames::default();
        names.update(&state(services), &services.keys().cloned().collect());
        names
    }

    #[test]
    fn a_name_is_contested_only_where_a_stranger_is_in_reach() {
        let names = names_of(&BTreeMap::from([
            ("web".into(), ("a", vec![("own", "web"), ("shared", "web")])),
            ("job".into(), ("a", vec![("own", "job")])),
            ("db".into(), ("a", vec![("own", "db")])),
            ("other".into(), ("b", vec![("shared", "DB")])),
        ]));
        assert_eq!(names.contested("web"), BTreeSet::from(["db"]));
        assert_eq!(names.contested("job"), BTreeSet::new());
        assert_eq!(names.contested("other"), BTreeSet::new());
    }

    fn service() -> impl Strategy<Value = Service> {
        let of = |values: &'static [&str]| proptest::sample::select(values);
        let alias = (of(&["n", "m"]), of(&["db", "web", "s0"]));
        (
            of(&["", "a", "b", "c", "d"]),
            proptest::collection::vec(alias, 0..3),
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn an_update_names_each_service_whose_list_changes(
            steps in proptest::collection::vec((0..8, proptest::option::weighted(0.8, service())), 1..30),
        ) {
            let mut services = BTreeMap::new();
            let mut names = StackNames::default();
            for (number, service) in steps {
                let before = names_of(&services);
                let id = format!("s{number}");
                match service {
                    Some(service) => services.insert(id.clone(), service),
                    None => services.remove(&id),
                };
                let named = names.update(&state(&services), &[id.clone()].into());
                let after = names_of(&services);
                for other in services.keys() {
                    prop_assert_eq!(names.contested(other), after.contested(other));
                    let has_changed = before.contested(other) != after.contested(other);
                    prop_assert!(!has_changed || named.contains(other) || *other == id, "{other}");
                }
            }
        }
    }
}
