//! The daemon's messages to the process: all names, or only the changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cnm::resolvers::Names;
use serde::{Deserialize, Serialize};

/// The default, `null`, stops the processes of all releases.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Update(pub Option<Parts>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Parts {
    pub names: Names,
    /// Ids of networks and containers. If given, `names` has only what has changed, and the rest stays.
    pub removed: Option<Vec<String>>,
}

impl Update {
    pub fn all(names: Names) -> Self {
        let removed = None;
        Self((!names.resolvers.is_empty()).then_some(Parts { names, removed }))
    }

    /// Both are [complete](Self::all).
    pub fn since(&self, former: &Self) -> Self {
        let (Some(Parts { names: new, .. }), Some(Parts { names: old, .. })) = (&self.0, &former.0)
        else {
            return self.clone();
        };
        let mut removed = Vec::new();
        let mut names = Names {
            zones: changes(&new.zones, &old.zones, &mut removed),
            resolvers: changes(&new.resolvers, &old.resolvers, &mut removed),
        };
        let waiting = new.resolvers.iter().filter(|(_, r)| r.ports.is_none());
        names
            .resolvers
            .extend(waiting.map(|(id, r)| (id.clone(), r.clone())));
        let removed = Some(removed);
        Self(Some(Parts { names, removed }))
    }
}

type ById<T> = BTreeMap<String, Arc<T>>;

fn changes<T>(new: &ById<T>, old: &ById<T>, removed: &mut Vec<String>) -> ById<T> {
    removed.extend(old.keys().filter(|id| !new.contains_key(*id)).cloned());
    let is_same = |id, part| old.get(id).is_some_and(|old| Arc::ptr_eq(old, part));
    let changed = new.iter().filter(|(id, part)| !is_same(*id, part));
    changed
        .map(|(id, part)| (id.clone(), part.clone()))
        .collect()
}
