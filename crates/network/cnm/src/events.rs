use std::collections::BTreeMap;

use tokio::sync::mpsc;

use crate::model::{Network, Scope};

/// Something that happened to a network, for `docker events`.
#[derive(Clone, Debug)]
pub struct NetworkEvent {
    /// Docker's actions: create, connect, disconnect, destroy, remove, prune. Ours: path_mtu, checksum_offload_off,
    /// segmentation_offload_off.
    pub action: &'static str,
    pub network_id: String,
    pub attributes: BTreeMap<String, String>,
    pub scope: &'static str,
}

pub(crate) struct Events(pub mpsc::UnboundedSender<NetworkEvent>);

impl Events {
    pub fn emit(&self, action: &'static str, network: &Network, container: Option<&str>) {
        let container = container.map(|c| ("container".to_owned(), c.to_owned()));
        self.emit_with(action, network, container.into_iter().collect());
    }

    pub fn emit_with(
        &self,
        action: &'static str,
        network: &Network,
        mut attributes: BTreeMap<String, String>,
    ) {
        attributes.insert("name".into(), network.name.clone());
        attributes.insert("type".into(), network.driver.clone());
        self.send(NetworkEvent {
            action,
            network_id: network.id.clone(),
            attributes,
            scope: network.scope.as_str(),
        });
    }

    pub fn emit_pruned(&self) {
        self.send(NetworkEvent {
            action: "prune",
            network_id: String::new(),
            attributes: [("reclaimed".to_owned(), "0".to_owned())].into(),
            scope: Scope::Local.as_str(),
        });
    }

    fn send(&self, event: NetworkEvent) {
        if self.0.send(event).is_err() {
            tracing::debug!("network event is dropped: nobody receives events");
        }
    }
}
