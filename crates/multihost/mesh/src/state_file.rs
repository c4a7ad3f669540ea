//! `mesh.json`: this host's id and key, and what it knows of the others. What other hosts have been
//! told must not be forgotten here, so the file is on the disk before anybody hears of a change.

use std::path::Path;

use anyhow::{Context as _, Result};
use disk::{Survives, json};
use serde::{Deserialize, Serialize};

use crate::address::HostId;
use crate::machine::Machine;
use crate::member::{COPY, Member, OTHER_MACHINE, REMOVED, Standing};
use crate::records::Records;
use crate::secret::HostKey;

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub id: HostId,
    /// The files of 0.2.0 and earlier have none.
    #[serde(default = "new_key")]
    pub private_key: HostKey,
    pub records: Records,
    /// The machine that has written this.
    #[serde(default)]
    pub machine: Machine,
    /// See [`Standing::Copy`].
    #[serde(default)]
    is_copy: bool,
    unchecked: Option<Unchecked>,
}

/// See [`Standing::Unchecked`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Unchecked {
    /// The daemon that says so. One of an older release keeps the field, and tells its record all the same.
    started: u64,
    told: u64,
}

fn new_key() -> HostKey {
    HostKey::from(rand::random::<[u8; 32]>())
}

impl json::Record for Identity {
    const FORMAT: u32 = 1;
}

impl Identity {
    pub fn generate() -> Self {
        let member = Member::new(HostId(rand::random()), Records::default());
        Self::of(&member, new_key(), Machine::default())
    }

    pub fn of(member: &Member, private_key: HostKey, machine: Machine) -> Self {
        let (id, records) = (member.id(), member.records().clone());
        let unchecked = match (member.standing(), records.hosts.get(&id)) {
            (Standing::Unchecked { told }, Some(own)) => Some(Unchecked {
                started: own.started,
                told,
            }),
            _ => None,
        };
        Self {
            id,
            private_key,
            records,
            machine,
            is_copy: member.standing() == Standing::Copy,
            unchecked,
        }
    }

    /// Why a host cannot start with this identity.
    pub fn loss(&self, machine: &Machine) -> Option<&'static str> {
        if self.records.is_removed(self.id) {
            Some(REMOVED)
        } else if self.is_copy {
            Some(COPY)
        } else {
            machine
                .is_other_than(&self.machine)
                .then_some(OTHER_MACHINE)
        }
    }

    /// The member that a daemon starts with.
    pub fn member(&self) -> Member {
        let mut member = Member::new(self.id, Records::default());
        let standing = self.records.hosts.get(&self.id).map(|own| {
            let unchecked = self.unchecked.filter(|it| it.started == own.started);
            Standing::Unchecked {
                told: unchecked.map_or(own.version, |it| it.told),
            }
        });
        member.restore(self.records.clone(), standing.unwrap_or(Standing::Genuine));
        member
    }
}

/// `None` if there is no file.
pub fn load(dir: &Path) -> Result<Option<Identity>> {
    let path = dir.join("mesh.json");
    json::load(&path).with_context(|| format!("cannot read {}", path.display()))
}

pub fn save(dir: &Path, identity: &Identity) -> Result<()> {
    let path = dir.join("mesh.json");
    let saved = json::save(&path, identity, Survives::PowerCut);
    saved.with_context(|| format!("cannot write {}", path.display()))
}

/// `access.json`: whether other hosts may read this one's flows and policies, unless the user says.
#[derive(Serialize, Deserialize)]
struct Access {
    is_open: bool,
}

impl json::Record for Access {
    const FORMAT: u32 = 1;
}

/// Hosts showed nothing to each other before protocol 3, and an upgrade from there does not change that.
pub fn is_open_by_default(dir: &Path, known: Option<&Identity>) -> Result<bool> {
    let path = dir.join("access.json");
    let stored: Option<Access> =
        json::load(&path).with_context(|| format!("cannot read {}", path.display()))?;
    if let Some(access) = stored {
        return Ok(access.is_open);
    }
    let own = known.and_then(|identity| identity.records.hosts.get(&identity.id));
    if own.is_none_or(|host| host.tunnel.is_some()) {
        return Ok(true);
    }
    if let Err(error) = json::save(&path, &Access { is_open: false }, Survives::PowerCut) {
        // The daemon has to start on a full disk, so that users can make room.
        tracing::warn!(
            "cannot write {}: {error}: set manager-access to false, or a later start shows this host's flows to the mesh",
            path.display()
        );
    }
    Ok(false)
}
