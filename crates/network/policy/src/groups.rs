//! Applies rules to the groups of a network.
//!
//! A socket's connection to a service's address passes the client's filter with a task's address.
//! Other packets, such as a ping, still have the service's. Both ways get the same verdict:
//!
//! * ports that the rules give to all tasks of a service are allowed at the service's address;
//! * an outgoing rule whose subnet has the service's address allows the tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use packet_types::Ports;
use peers::Identity;

use crate::compile::Border;
use crate::rules::{Rule, Rules, Who};

/// A task behind a service's address, with its own addresses.
pub type Task = (Arc<Identity>, Vec<IpAddr>);

#[derive(Clone, Copy)]
pub enum Group<'a> {
    /// Endpoints that rules do not tell apart, and the addresses of their service.
    Endpoints(&'a Identity, &'a [IpAddr]),
    /// A service's addresses, which lead to these tasks.
    Service(&'a [Task]),
}

impl Rule {
    fn names(&self, identity: &Identity, addresses: &[IpAddr]) -> bool {
        let has_any = |subnet: &IpNet| addresses.iter().any(|address| subnet.contains(address));
        self.who.iter().any(|who| who.names(identity)) || self.service_subnets.iter().any(has_any)
    }
}

impl Rules {
    /// Lets the subnets of outgoing rules name services. Only a subnet that divides the network
    /// needs that: any other has both a service's address and its tasks, or neither.
    pub fn naming_services(mut self, border: &Border) -> Self {
        let divides = |subnet: &IpNet| {
            let pools = border.subnets.iter();
            let mut pools = pools.filter(|pool| pool.addr().is_ipv6() == subnet.addr().is_ipv6());
            pools
                .clone()
                .any(|pool| pool.contains(subnet) || subnet.contains(pool))
                && !pools.all(|pool| subnet.contains(pool))
        };
        for rule in &mut self.0 {
            for who in &rule.who {
                if let Who::Subnet(subnet) = who
                    && divides(subnet)
                {
                    rule.service_subnets.push(*subnet);
                }
            }
        }
        self
    }

    /// Whether [`Self::naming_services`] has changed these rules.
    pub fn has_service_subnets(&self) -> bool {
        self.0.iter().any(|rule| !rule.service_subnets.is_empty())
    }

    /// Returns the allowed ports for each of these groups that has any.
    pub fn by_group(&self, groups: &BTreeMap<u64, Group<'_>>) -> BTreeMap<u64, BTreeSet<Ports>> {
        let mut allowed = BTreeMap::new();
        for (id, group) in groups {
            let ports = match group {
                Group::Endpoints(identity, service) => self.ports_of(identity, service),
                Group::Service(tasks) => {
                    let each = tasks.iter().map(|(task, own)| self.ports_of(task, own));
                    each.reduce(|a, b| &a & &b).unwrap_or_default()
                }
            };
            if !ports.is_empty() {
                allowed.insert(*id, ports);
            }
        }
        allowed
    }

    fn ports_of(&self, identity: &Identity, addresses: &[IpAddr]) -> BTreeSet<Ports> {
        let naming = self.0.iter().filter(|rule| rule.names(identity, addresses));
        naming.flat_map(|rule| &rule.ports).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::identity;

    #[test]
    fn services_address_needs_rules_for_all_its_tasks() {
        let address = |last: u8| vec![IpAddr::from([10, 0, 0, last])];
        let tasks = [8, 9].map(|last| {
            let labels = [
                ("team".into(), "ops".into()),
                ("slot".into(), format!("{last}")),
            ];
            (Arc::new(identity("", &labels.into())), address(last))
        });
        let service = address(2);
        let groups = BTreeMap::from([
            (1, Group::Endpoints(&tasks[0].0, &service)),
            (2, Group::Service(&tasks)),
        ]);
        let border = Border {
            subnets: vec!["10.0.0.0/24".parse().unwrap()],
            gateways: Vec::new(),
        };
        for (text, expected) in [
            ("label team=ops", vec![1, 2]),
            ("label slot=8", vec![1]),
            ("label slot=8; label slot=9", vec![1, 2]),
            ("10.0.0.2", vec![1]),
            ("10.0.0.8/31", vec![2]),
            ("10.0.0.8", vec![]),
            ("10.0.0.0/8", vec![]),
        ] {
            let mut rules = Rules::default();
            rules.add(text, "", "").unwrap();
            let allowed = rules.naming_services(&border).by_group(&groups);
            assert_eq!(Vec::from_iter(allowed.into_keys()), expected, "{text}");
        }
    }
}
