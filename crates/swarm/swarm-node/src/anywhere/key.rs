//! The private key of this node's tunnel. It follows from the key of the node's certificate, and is on no disk.
//!
//! The key in use is kept in the exec root, so the containers of a locked manager stay connected until its host reboots.

use std::path::{Path, PathBuf};

use disk::{Survives, json};
use serde::{Deserialize, Serialize};
use swarm::ca::Identity;
use tracing::warn;
use tunnel::{HostKey, PublicKey};

const NAME: &str = "tunnel.json";

#[derive(Serialize, Deserialize)]
struct KeyFile {
    /// The id of the node that owns the key.
    node: String,
    key: HostKey,
}

impl json::Record for KeyFile {
    const FORMAT: u32 = 1;
}

impl KeyFile {
    /// A file that cannot be read only costs a new key.
    fn load(dir: &Path, node: &str) -> Option<Self> {
        json::load::<Self>(&dir.join(NAME))
            .ok()?
            .filter(|file| file.node == node)
    }
}

/// Whether this host may use the node's key. A clone's tunnel would take the original's packets.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Claim {
    /// The host has booted, and no manager has been asked yet.
    #[default]
    Open,
    Granted,
    Refused,
}

#[derive(Default)]
pub struct Key {
    exec_root: PathBuf,
    pub claim: Claim,
    pub in_use: Option<HostKey>,
    /// The key that this node reports to the managers.
    wanted: Option<HostKey>,
}

impl Key {
    /// Finds the key of a tunnel that has outlasted the daemon.
    pub fn restore(dir: &Path, exec_root: &Path, node: &str) -> Self {
        // 0.4.0 has stored a key on the disk. If that is still in use, the exec root has it too.
        let on_disk = dir.join(NAME);
        if let Err(error) = disk::remove_file(&on_disk, Survives::PowerCut) {
            warn!(%error, file = %on_disk.display(), "cannot remove a previous key of the tunnel");
        }
        let mut key = Self {
            exec_root: exec_root.into(),
            ..Self::default()
        };
        if let Some(file) = KeyFile::load(exec_root, node) {
            key.claim = Claim::Granted;
            key.set(node, Some(file.key));
        }
        key
    }

    /// Returns the public key to report.
    pub fn follow_certificate(&mut self, identity: &Identity) -> PublicKey {
        let wanted = HostKey::from(identity.tunnel_key());
        // Any 32 bytes are a key.
        self.wanted.insert(wanted).public().unwrap_or_default()
    }

    /// Keeps the former key for as long as the other nodes are given that one. `listed` is this node's key in the directory.
    pub fn follow_directory(&mut self, node: &str, listed: Option<PublicKey>) {
        if listed.is_none() || self.claim != Claim::Granted {
            self.set(node, None);
        } else if self.wanted.is_some()
            && self.in_use.as_ref().and_then(|key| key.public().ok()) != listed
        {
            self.set(node, self.wanted.clone());
        }
    }

    fn set(&mut self, node: &str, key: Option<HostKey>) {
        if self.in_use == key {
            return;
        }
        self.in_use.clone_from(&key);
        let path = self.exec_root.join(NAME);
        let written = match key {
            Some(key) => json::save(
                &path,
                &KeyFile {
                    node: node.into(),
                    key,
                },
                Survives::Crash,
            ),
            None => disk::remove_file(&path, Survives::Crash),
        };
        if let Err(error) = written {
            warn!(%error, file = %path.display(), "cannot keep the tunnel's key for the next daemon");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_0_4_0_has_stored_leaves_the_disk_and_stays_in_use_while_it_is_listed() {
        let [dir, exec_root] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [previous, next] = [[1; 32], [2; 32]].map(HostKey::from);
        let file = KeyFile {
            node: "n1".into(),
            key: previous.clone(),
        };
        for dir in [&dir, &exec_root] {
            json::save(&dir.path().join(NAME), &file, Survives::Crash).unwrap();
        }
        let mut key = Key::restore(dir.path(), exec_root.path(), "n1");
        assert!(!dir.path().join(NAME).exists());
        key.wanted = Some(next.clone());
        for listed in [previous, next] {
            key.follow_directory("n1", listed.public().ok());
            assert!(key.in_use == Some(listed));
        }
    }
}
