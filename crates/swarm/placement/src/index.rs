//! What each node holds, as the managers have last seen it. Each node has one of `swarm::records`. `swarm::homes` has its entries about
//! services' data, and these are the others:
//!
//! | key | value |
//! |---|---|
//! | `container/ID` | its name, its image's name and short id, and its Compose slot, with spaces between them |
//! | `volume/NAME` | empty |
//! | `network/ID` | the name of a local network |
//! | `home/SLOT` | the store's version when a container of that Compose slot last appeared; it outlasts the container |
//! | `incomplete` | the kind of the first entry that did not fit |

use std::collections::BTreeSet;

use engine_types::id::short;
use engine_types::{container, network};
use raft_store::State;
use swarm::records::{self, Entries, INCOMPLETE};

use crate::compose;
use crate::node::NodeEngine;

/// A prefix of this length is taken to belong to one id in the whole swarm.
pub const SHORT_ID: usize = 12;
/// Limits for one node. A record has to fit into one entry of the Raft log, also in Consul.
const MAX_BYTES: usize = 256 << 10;
const MAX_HOMES: usize = 500;
const MAX_SLOT_LENGTH: usize = 200;
/// What protobuf adds to an entry.
const OVERHEAD: usize = 8;

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Container,
    Volume,
    Network,
}

impl Kind {
    pub fn noun(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Volume => "volume",
            Self::Network => "network",
        }
    }
}

/// A node's listings.
#[derive(Default)]
pub struct Holdings {
    pub containers: Vec<container::Summary>,
    pub volumes: Vec<String>,
    pub plugin_volumes: Vec<String>,
    /// A plugin has not answered, so the plugins' volumes that were seen before may still exist.
    pub may_lack_volumes: bool,
    pub networks: Vec<network::Inspect>,
}

/// The value of a plugin's volume.
const OF_PLUGIN: &str = "plugin";

impl Holdings {
    /// Returns the entries that replace the `stored` ones at this version of the store.
    pub fn entries(self, stored: Option<&Entries>, version: u64) -> Entries {
        let mut entries = stored.cloned().unwrap_or_default();
        let mut held = Entries::new();
        let mut live = BTreeSet::new();
        let has_lost_containers = entries
            .get(INCOMPLETE)
            .is_some_and(|kind| kind == "container");
        for container in self.containers {
            let labels = container.labels.unwrap_or_default();
            // The store has its task.
            if labels.contains_key("com.docker.swarm.task.id") {
                continue;
            }
            let key = format!("container/{}", container.id);
            let slot = compose::slot(&labels).unwrap_or_default();
            let home = format!("home/{slot}");
            // Otherwise each update of a full record would be a change.
            let is_new = !entries.contains_key(&key) && !has_lost_containers;
            if (1..=MAX_SLOT_LENGTH).contains(&slot.len()) && live.len() < MAX_HOMES {
                if is_new || !entries.contains_key(&home) {
                    entries.insert(home.clone(), format!("{version:020}"));
                }
                live.insert(home);
            }
            // Its other names are links.
            let mut names = container
                .names
                .iter()
                .flatten()
                .map(|name| name.trim_start_matches('/'));
            let name = names.find(|name| !name.contains('/')).unwrap_or_default();
            held.insert(
                key,
                format!(
                    "{name} {} {} {slot}",
                    container.image,
                    short(&container.image_id)
                ),
            );
        }
        held.extend(
            self.volumes
                .iter()
                .map(|name| (format!("volume/{name}"), String::new())),
        );
        held.extend(
            self.networks
                .into_iter()
                .map(|network| (format!("network/{}", network.id), network.name)),
        );
        for name in &self.plugin_volumes {
            held.insert(format!("volume/{name}"), OF_PLUGIN.into());
        }
        if self.may_lack_volumes {
            held.extend(entries.extract_if(.., |key, value| {
                key.starts_with("volume/") && value == OF_PLUGIN
            }));
        }

        entries.retain(|key, _| {
            !matches!(
                key.split('/').next(),
                Some("container" | "volume" | "network" | INCOMPLETE)
            )
        });
        let mut homes = Vec::from_iter(entries.extract_if(.., |key, _| key.starts_with("home/")));
        homes.sort_by_cached_key(|(key, version)| (live.contains(key), version.clone()));
        entries.extend(homes.into_iter().rev().take(MAX_HOMES));
        let mut bytes = 0;
        for (key, value) in held {
            bytes += key.len() + value.len() + OVERHEAD;
            if bytes > MAX_BYTES {
                entries.insert(INCOMPLETE.into(), key.split('/').take(1).collect());
                break;
            }
            entries.insert(key, value);
        }
        entries
    }
}

pub struct Index {
    pub state: State,
    /// The nodes that may hold more than their records say.
    pub outdated: BTreeSet<String>,
}

impl Index {
    fn record(&self, node_id: &str) -> Option<&Entries> {
        records::read(&self.state, &records::of_node(node_id))
    }

    /// Lists the rest of the key and the value of each such entry.
    fn all<'a>(
        &'a self,
        node: &NodeEngine,
        kind: Kind,
    ) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let entries = self.record(&node.id).into_iter().flatten();
        entries.filter_map(move |(key, value)| {
            Some((
                key.strip_prefix(kind.noun())?.strip_prefix('/')?,
                value.as_str(),
            ))
        })
    }

    /// Whether the node is part of the endpoint, and may hold anything.
    pub fn is_unknown(&self, node: &NodeEngine) -> bool {
        let is_complete = self
            .record(&node.id)
            .is_some_and(|entries| !entries.contains_key(INCOMPLETE));
        node.is_offered && (!is_complete || self.outdated.contains(&node.id))
    }

    /// Whether the node was last seen with an object of this name or id.
    pub fn holds(&self, node: &NodeEngine, kind: Kind, reference: &str) -> bool {
        node.is_offered
            && self.all(node, kind).any(|(key, value)| {
                if kind == Kind::Volume {
                    return key == reference;
                }
                value.split(' ').next() == Some(reference)
                    || reference.len() >= SHORT_ID && key.starts_with(reference)
            })
    }

    pub fn may_hold(&self, node: &NodeEngine, kind: Kind, reference: &str) -> bool {
        self.is_unknown(node) || self.holds(node, kind, reference)
    }

    /// Whether the node may have a container of a Compose project, or of one service of it.
    pub fn may_hold_part_of(
        &self,
        node: &NodeEngine,
        project: &str,
        service: Option<&str>,
    ) -> bool {
        let prefix = service.map_or(format!("{project}/"), |service| {
            format!("{project}/{service}/")
        });
        let mut slots = self
            .all(node, Kind::Container)
            .filter_map(|(_, value)| value.splitn(4, ' ').nth(3));
        self.is_unknown(node) || node.is_offered && slots.any(|slot| slot.starts_with(&prefix))
    }

    /// Lists the names and the short ids of the images of a node's containers.
    pub fn images(&self, node: &NodeEngine) -> impl Iterator<Item = &str> {
        self.all(node, Kind::Container)
            .flat_map(|(_, value)| value.split(' ').skip(1).take(2))
    }

    /// Returns the id of the node that has last got a container of this Compose slot.
    pub(crate) fn home(&self, slot: &str) -> Option<&str> {
        let key = format!("home/{slot}");
        let versions = self
            .state
            .nodes
            .values()
            .filter_map(|node| Some((self.record(&node.id)?.get(&key)?, node.id.as_str())));
        versions.max().map(|(_, id)| id)
    }
}
