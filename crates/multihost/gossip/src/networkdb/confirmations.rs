//! Confirmations: a node that has applied an entry tells the entry's owner with one datagram. This is Pontoon's extension:
//! Docker's nodes neither send nor receive confirmations.

use bytes::Bytes;
use prost::Message as _;

use super::{state::NetworkDb, table::entry_id};
use crate::{
    model::Confirmations,
    wire::networkdb::{Change, MessageType, TableEvent, wrap},
};

impl NetworkDb {
    /// Confirms another node's entry, unless it has changed since or its owner runs Docker.
    pub fn confirm(&mut self, network: &str, table: &str, key: &str, value: &Bytes) {
        let entry = self
            .networks
            .get(network)
            .and_then(|n| n.entries.get(&entry_id(table, key)));
        if let Some(entry) = entry.filter(|entry| !entry.deleted() && *entry.value == **value)
            && let Some(owner) = self.peers.get(&*entry.owner).filter(|owner| owner.confirms)
        {
            let event = TableEvent {
                r#type: Change::Update.into(),
                l_time: entry.l_time,
                node_name: self.name.clone(),
                network_id: network.to_owned(),
                table_name: table.to_owned(),
                key: key.to_owned(),
                value: value.clone(),
                residual_reap_time: 0,
            };
            self.send(
                owner.addr,
                wrap(MessageType::Confirmation, event.encode_to_vec()),
            );
        }
    }

    /// Records a peer's confirmation. It is matched by value: the Lamport time may have changed without the value, when
    /// this node corrected a stale copy.
    pub(super) fn handle_confirmation(&mut self, event: TableEvent) {
        let entry = self.own_entry(&event.network_id, &event.table_name, &event.key);
        let is_current = entry.is_some_and(|entry| *entry.value == *event.value);
        if !is_current || !self.peers.contains_key(&event.node_name) {
            return;
        }
        if let Some(network) = self.networks.get_mut(&event.network_id) {
            let id = entry_id(&event.table_name, &event.key);
            let confirmed_by = network.confirmed_by.entry(id).or_default();
            confirmed_by.insert(event.node_name);
        }
    }

    /// Counts the confirmations of an entry of this node. Returns `None` if there is no such entry.
    pub fn confirmations(&self, network: &str, table: &str, key: &str) -> Option<Confirmations> {
        let entry = self.own_entry(network, table, key)?;
        let id = entry_id(table, key);
        let confirmed_by = self.networks.get(network)?.confirmed_by.get(&id);
        let mut confirmations = Confirmations {
            value: Bytes::copy_from_slice(&entry.value),
            pending: 0,
            unsupported: 0,
        };
        for (name, peer) in self.attached(network) {
            if !peer.confirms {
                confirmations.unsupported += 1;
            } else if !confirmed_by.is_some_and(|names| names.contains(name)) {
                confirmations.pending += 1;
            }
        }
        Some(confirmations)
    }
}
