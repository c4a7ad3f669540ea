//! A host that has lost its identity, and what keeps it from joining as a new one.
//!
//! Its containers may hold outdated data under names that others have taken over. That none of them runs proves nothing, because a
//! restart policy starts them a moment after the boot. So somebody has to act: stop them, or add a host that is beside Docker.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::address::HostId;
use crate::local::Local;
use crate::node::Node;
use crate::records::Records;

#[derive(Clone)]
pub struct Absence {
    pub reason: &'static str,
    pub former_id: HostId,
    pub records: Arc<Records>,
    /// If the identity was lost since the daemon's start, containers with a restart policy still get its addresses. They reach no
    /// other host.
    pub node: Option<Arc<Node>>,
}

impl Absence {
    /// Ids and names of the containers that would come back to the mesh's networks by themselves. `None` if the engine is still
    /// starting, or is Docker.
    pub fn restarting(&self, local: &Local) -> Option<BTreeMap<String, String>> {
        let is_of_mesh = |network: &str| self.records.networks.contains_key(network);
        local.containers.get()?.restarting(&is_of_mesh)
    }

    /// Advice follows the first full stop.
    pub fn explain(&self, local: &Local) -> String {
        let reason = self.reason;
        let Some(restarting) = self.restarting(local) else {
            return format!(
                "this host stays out of the mesh, because {reason}, and its containers' data may be outdated. \
                 Remove those that must not come back, then run pontoon mesh add --readmit with this host"
            );
        };
        let mut text = format!(
            "{reason}, so this host joins the mesh as a new one, once all its containers have left the mesh's networks: stop them first"
        );
        if !restarting.is_empty() {
            let names = Vec::from_iter(restarting.into_values()).join(", ");
            text += &format!(
                ". Remove those with outdated data, or a restart policy may bring them back: {names}"
            );
        }
        text
    }
}
