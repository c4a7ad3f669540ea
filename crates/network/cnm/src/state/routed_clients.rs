//! The tasks that have to keep routed flows apart from direct ones.

use std::collections::BTreeSet;

use super::State;
use crate::model::{RoutedFlows, Sandbox};

impl State {
    /// The networks that have, or have had, a self-managed container on any host.
    fn networks_with_routed_clients(&self) -> BTreeSet<&String> {
        let here = self.sandboxes.values().filter(|s| s.spec.is_self_managed);
        let here = here.flat_map(|sandbox| &sandbox.endpoints);
        let here = here.map(|endpoint| &endpoint.network);
        here.chain(&self.with_routed_clients).collect()
    }

    /// Whether the sandbox's own rules, or those of the routing mesh, may have made conntrack entries.
    pub fn uses_conntrack(&self, sandbox: &Sandbox) -> bool {
        let mut networks = sandbox.endpoints.iter().map(|e| self.network(&e.network));
        sandbox.spec.is_self_managed || networks.any(|n| n.is_ok_and(|n| n.ingress))
    }

    /// For a sandbox that has no flows yet.
    pub fn routed_flows_of_new_task(&self, sandbox: &Sandbox) -> RoutedFlows {
        let spec = &sandbox.spec;
        let mut endpoints = sandbox.endpoints.iter();
        if spec.routed_flows != RoutedFlows::Marked || endpoints.all(|e| e.service.is_none()) {
            spec.routed_flows
        } else if spec.is_self_managed || spec.user_sysctls.iter().any(|s| s.contains("fwmark")) {
            RoutedFlows::Tracked
        } else if self.uses_conntrack(sandbox)
            || is_task_on(sandbox, &self.networks_with_routed_clients())
        {
            RoutedFlows::MarkedAndTracked
        } else {
            RoutedFlows::Marked
        }
    }

    /// The running tasks that can begin to use conntrack, and have to.
    pub fn tasks_with_new_routed_clients(&self) -> Vec<String> {
        let networks = self.networks_with_routed_clients();
        let tasks = self.sandboxes.values().filter(|sandbox| {
            sandbox.spec.routed_flows == RoutedFlows::Marked
                && is_task_on(sandbox, &networks)
                && !self.uses_conntrack(sandbox)
        });
        tasks.map(|task| task.spec.container_id.clone()).collect()
    }
}

fn is_task_on(sandbox: &Sandbox, networks: &BTreeSet<&String>) -> bool {
    let mut endpoints = sandbox.endpoints.iter();
    endpoints.any(|e| networks.contains(&e.network) && e.virtual_ips().next().is_some())
}
