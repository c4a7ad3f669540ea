//! `task-data.json`: the claims of tasks on this node's volumes and folders, the volumes that slots keep for an image's `VOLUME`, and lost volumes.
//!
//! It lies beside the folder `swarm`, so that it stays with the data when the node leaves, or when a manager's backup is restored.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::Survives;
use engine_types::Result;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use swarm::homes::MAX_CLAIMS;
use swarm_wire::pb;

use super::blocking::blocking;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entries {
    claims: Vec<Claim>,
    pub image_volumes: Vec<ImageVolume>,
    /// The volumes that a writer has found gone, until they are restored or given up.
    pub lost_volumes: BTreeSet<String>,
}

impl disk::json::Record for Entries {
    const FORMAT: u32 = 1;
}

/// The fields are those of [`pb::DataClaim`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    pub place: String,
    pub writer: String,
    pub generation: u64,
    pub moved_to: String,
    pub moved_to_name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageVolume {
    pub name: String,
    pub service_id: String,
    pub slot: String,
    /// The path in the container. It is empty once the slot has another volume there.
    pub target: String,
}

impl From<pb::DataClaim> for Claim {
    fn from(wire: pb::DataClaim) -> Self {
        Self {
            place: wire.place,
            writer: wire.writer,
            generation: wire.generation,
            moved_to: wire.moved_to,
            moved_to_name: wire.moved_to_name,
        }
    }
}

impl Entries {
    pub fn wire_claims(self) -> Vec<pb::DataClaim> {
        let wire = self.claims.into_iter().map(|claim| pb::DataClaim {
            place: claim.place,
            writer: claim.writer,
            generation: claim.generation,
            moved_to: claim.moved_to,
            moved_to_name: claim.moved_to_name,
        });
        wire.collect()
    }

    /// Adds claims, unless newer ones are known.
    pub fn add_claims(&mut self, new: Vec<Claim>) {
        self.claims.extend(new);
        self.claims.sort_by_key(|claim| Reverse(claim.generation));
        let mut seen = BTreeSet::new();
        self.claims
            .retain(|claim| seen.insert((claim.place.clone(), claim.writer.clone())));
        self.claims.truncate(MAX_CLAIMS);
    }

    pub fn is_claimed_by_service(&self, place: &str) -> bool {
        let mut claims = self.claims.iter();
        let is_job = |claim: &Claim| claim.writer.ends_with(".0");
        claims.any(|claim| claim.place == place && !is_job(claim))
    }

    /// Lists the volumes that a slot's next task gets.
    pub fn of_slot(&self, service_id: &str, slot: &str) -> Vec<ImageVolume> {
        let is_current = |own: &&ImageVolume| {
            own.service_id == service_id && own.slot == slot && !own.target.is_empty()
        };
        self.image_volumes
            .iter()
            .filter(is_current)
            .cloned()
            .collect()
    }

    /// Gives a slot a volume. The one that it replaces stays for as long as the service does.
    pub fn keep(&mut self, new: ImageVolume) {
        if self.image_volumes.contains(&new) {
            return;
        }
        self.image_volumes.retain(|old| old.name != new.name);
        for old in &mut self.image_volumes {
            if old.service_id == new.service_id && old.slot == new.slot && old.target == new.target
            {
                old.target.clear();
            }
        }
        self.image_volumes.push(new);
    }
}

/// Clones share it.
#[derive(Clone)]
pub struct Ledger(Arc<Mutex<PathBuf>>);

impl Ledger {
    pub fn beside(swarm_dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(
            swarm_dir.with_file_name("task-data.json"),
        )))
    }

    pub async fn read(&self) -> Result<Entries> {
        self.change(|_| {}).await
    }

    /// Returns the new entries.
    pub async fn change(&self, f: impl FnOnce(&mut Entries) + Send + 'static) -> Result<Entries> {
        let path = self.0.clone();
        let changed = blocking(move || {
            let path = path.lock();
            let before: Entries = disk::json::load(&path)?.unwrap_or_default();
            let mut after = before.clone();
            f(&mut after);
            if after != before {
                disk::json::save(&path, &after, Survives::PowerCut)?;
            }
            Ok(after)
        });
        changed
            .await
            .map_err(|error| error.context("task-data.json in the data root"))
    }
}

#[test]
fn an_older_claim_does_not_undo_a_move() {
    let claim = |generation, moved_to: &str| Claim {
        place: "data".into(),
        writer: "db.1".into(),
        generation,
        moved_to: moved_to.into(),
        ..Default::default()
    };
    let mut entries = Entries::default();
    entries.add_claims(vec![claim(1, ""), claim(2, "n2"), claim(1, "")]);
    assert_eq!(entries.claims, [claim(2, "n2")]);
    entries.add_claims(vec![claim(3, "")]);
    assert_eq!(entries.claims, [claim(3, "")]);
}
