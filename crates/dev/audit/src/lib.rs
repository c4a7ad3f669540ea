//! Compares what a lab's daemons say with what really runs.
//!
//! The claims come from the Engine API. The facts come from `/proc`, cgroups, `ip` and packets.
//! Docker 29's CLI has to read every listing and every object, where that CLI is installed.
//! The audit shares no code with the daemon, and changes nothing but the counters of those packets.
//!
//! It covers all hosts. One that is stopped, cut off or not ready is a fault, unless the [`Scope`] names it.
//!
//! One audit is a snapshot, in which a change that is under way looks like a fault. So callers
//! repeat it until it finds none, or their time is up.
#![forbid(unsafe_code)]

pub mod claims;
mod clients;
mod connections;
mod kernel;
mod leftovers;
mod links;
mod names;
mod policy;
mod processes;
mod site;
mod summary;

use anyhow::Result;
pub use clients::unreadable_answers;
pub use site::{Node, Scope, Site};

impl Site<'_> {
    /// Returns a sentence for each fault.
    pub fn faults(&self) -> Result<Vec<String>> {
        if !self.gaps.is_empty() {
            return Ok(self.gaps.clone());
        }
        let mut faults = Vec::new();
        processes::check_tasks(self, &mut faults);
        links::check_owners(self, &mut faults);
        for node in self.pontoon_nodes() {
            links::check(node, &mut faults);
            if node.beside_docker {
                leftovers::check_beside_docker(node, &mut faults)?;
            } else {
                processes::check_containers(node, &mut faults);
                leftovers::check(node, &mut faults)?;
            }
        }
        // Lost packets take time, and would only repeat those faults.
        if faults.is_empty() {
            names::check(self, &mut faults)?;
        }
        if faults.is_empty() {
            connections::check(self, &mut faults)?;
        }
        if faults.is_empty() {
            for node in self
                .present_nodes()
                .filter(|node| node.is_pontoon() && !node.beside_docker)
            {
                let is_manager = node.membership.control_available;
                faults.extend(unreadable_answers(&node.host, is_manager)?);
            }
        }
        for node in self.pontoon_nodes() {
            let drift: claims::Drift = claims::get(&node.host, "/pontoon/drift")?;
            if !drift.differences.is_empty() || node.drift.as_ref() != Some(&drift) {
                faults.push(format!(
                    "{}: the repair loop is not idle: {drift:?}",
                    node.host.name
                ));
            }
        }
        Ok(faults)
    }
}
