//! This node's copy of the tunnel's directory. It is on disk unless the switch is off, so that a
//! node that restarts without a manager sends nothing in the clear. While the disk is full, it is in the exec root, which lasts as
//! long as the containers do.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::Survives;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::anywhere::{Difference, Directory};
use crate::ca::Error;

const NAME: &str = "directory.json";
/// A manager answers on this port in the tunnel, whichever one it has on its host.
const PORT_IN_TUNNEL: u16 = 2377;

/// The addresses to try for a manager that does not answer at its advertised one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Detours {
    pub joined_at: Option<SocketAddr>,
    pub in_tunnel: SocketAddr,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    directory: Directory,
    /// By manager: an address at which it has answered, but which it does not advertise.
    joined_at: BTreeMap<String, SocketAddr>,
}

impl disk::json::Record for Stored {
    const FORMAT: u32 = 1;
}

pub(super) struct LocalDirectory {
    path: PathBuf,
    /// The file in the exec root. If it exists, it is the newer one.
    spare: Option<PathBuf>,
    stored: Stored,
    unsaved: bool,
    has_warned: bool,
}

/// Returns the directory that is stored in `dir`. Without one, its switch is off.
pub fn stored_directory(dir: &Path, exec_root: Option<&Path>) -> Result<Arc<Directory>, Error> {
    Ok(LocalDirectory::load(dir, exec_root)?.current())
}

/// Removes the directory that is stored in `dir`.
pub fn remove_stored_directory(dir: &Path) -> Result<(), Error> {
    let path = dir.join(NAME);
    disk::remove_file(&path, Survives::PowerCut)
        .map_err(|error| Error::Other(format!("cannot remove {}: {error}", path.display())))
}

impl LocalDirectory {
    pub fn load(dir: &Path, exec_root: Option<&Path>) -> Result<Self, Error> {
        let spare = exec_root.map(|root| root.join(NAME));
        let newer = spare.clone().filter(|spare| spare.exists());
        let unsaved = newer.is_some();
        let path = newer.unwrap_or_else(|| dir.join(NAME));
        let stored = disk::json::load(&path).map_err(|error| {
            Error::Other(format!(
                "{}: {error}: restore the file, or leave the swarm and join again",
                path.display()
            ))
        })?;
        Ok(Self {
            path: dir.join(NAME),
            spare,
            stored: stored.unwrap_or_default(),
            unsaved,
            has_warned: false,
        })
    }

    pub fn digest(&self) -> Vec<u8> {
        self.stored.directory.digest()
    }

    /// Returns the managers' directory, with the addresses that only this node knows.
    pub fn current(&self) -> Arc<Directory> {
        let mut directory = self.stored.directory.clone();
        for (id, addr) in &self.stored.joined_at {
            if let Some(member) = directory.members.get_mut(id)
                && !member.endpoints.contains(&addr.ip())
            {
                member.endpoints.push(addr.ip());
            }
        }
        Arc::new(directory)
    }

    pub fn note_address(&mut self, manager_id: String, addr: SocketAddr) {
        self.stored.joined_at.insert(manager_id, addr);
    }

    pub fn detours(&self, manager_id: &str) -> Option<Detours> {
        let member = self.stored.directory.members.get(manager_id)?;
        Some(Detours {
            joined_at: self.stored.joined_at.get(manager_id).copied(),
            in_tunnel: (member.address(), PORT_IN_TUNNEL).into(),
        })
    }

    /// Applies a difference. New members can wait for the next [`Self::save`], since many may join
    /// at once.
    pub fn apply(&mut self, difference: Difference) {
        let directory = &mut self.stored.directory;
        let switch = directory.switch;
        let members = directory.members.len();
        directory.apply(difference);
        self.unsaved |= !switch.is_off() || !directory.switch.is_off();
        if directory.switch != switch || directory.members.len() <= members {
            self.save();
        }
    }

    /// Writes the file if it is out of date.
    pub fn save(&mut self) {
        if !self.unsaved {
            return;
        }
        let saved = if self.stored.directory.switch.is_off() {
            disk::remove_file(&self.path, Survives::PowerCut)
        } else {
            disk::json::save(&self.path, &self.stored, Survives::PowerCut)
        };
        let saved = match (saved, &self.spare) {
            (saved, None) => saved,
            (Ok(()), Some(spare)) => disk::remove_file(spare, Survives::Crash),
            (Err(error), Some(spare)) => {
                disk::json::save(spare, &self.stored, Survives::Crash).and(Err(error))
            }
        };
        if let Err(error) = &saved
            && !self.has_warned
        {
            warn!(%error, "failed to store the tunnel's directory: trying again");
        }
        self.unsaved = saved.is_err();
        self.has_warned = saved.is_err();
    }
}
