//! The daemon's messages to the process: all names, or only the changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use cnm::resolvers::{Names, Resolver, Zone};
use dns::Listing;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize, Serializer};

/// What the process has to serve. The default, `null`, stops the processes of all releases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Update(Option<(Names, Option<Names>)>);

/// An `Update` as the process reads it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Parts {
    pub(crate) zones: BTreeMap<String, ZoneChange>,
    pub(crate) resolvers: BTreeMap<String, Arc<Resolver>>,
    /// Ids of networks and containers. If given, the other fields have only what has changed, and the rest stays.
    pub(crate) removed: Option<Vec<String>>,
    pub(crate) resolved_map: Option<u32>,
    pub(crate) asked: Vec<(String, IpAddr)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ZoneChange {
    pub network: String,
    pub removed: Vec<Listing>,
    pub added: Vec<Listing>,
}

impl Update {
    pub fn all(names: Names) -> Self {
        Self((!names.resolvers.is_empty()).then_some((names, None)))
    }

    /// Both are [complete](Self::all).
    pub fn since(&self, former: &Self) -> Self {
        let former = former.0.as_ref().map(|(names, _)| names.clone());
        Self(self.0.as_ref().map(|(names, _)| (names.clone(), former)))
    }
}

impl Serialize for Update {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let parts = self
            .0
            .as_ref()
            .map(|(new, old)| Parts::new(new, old.as_ref()));
        parts.serialize(serializer)
    }
}

impl Parts {
    /// Lists what has changed since `former`; without it, everything.
    pub fn new(new: &Names, former: Option<&Names>) -> Self {
        let nothing = Names::default();
        let old = former.unwrap_or(&nothing);
        let zones = new.zones.iter().filter_map(|(id, zone)| {
            let old = old.zones.get(id);
            let (removed, added) = zone.changes_since(old.unwrap_or(&Zone::default()));
            let is_same = old.is_some_and(|old| old.network == zone.network);
            let change = ZoneChange {
                network: zone.network.clone(),
                removed,
                added,
            };
            (!is_same || !change.removed.is_empty() || !change.added.is_empty())
                .then(|| (id.clone(), change))
        });
        // One without ports waits for them.
        let waiting = new
            .resolvers
            .iter()
            .filter(|(_, resolver)| resolver.ports.is_none());
        let mut resolvers: BTreeMap<_, _> = waiting.collect();
        let mut containers = Vec::new();
        for change in old.resolvers.diff(&new.resolvers) {
            match change {
                DiffItem::Add(id, resolver)
                | DiffItem::Update {
                    new: (id, resolver),
                    ..
                } => {
                    resolvers.insert(id, resolver);
                }
                DiffItem::Remove(id, _) => containers.push(id),
            }
        }
        let networks = old.zones.keys().filter(|id| !new.zones.contains_key(*id));
        Self {
            resolved_map: new.resolved_map,
            asked: new.asked.clone(),
            zones: zones.collect(),
            resolvers: resolvers
                .into_iter()
                .map(|(id, resolver)| (id.clone(), resolver.clone()))
                .collect(),
            removed: former.map(|_| networks.chain(containers).cloned().collect()),
        }
    }
}
