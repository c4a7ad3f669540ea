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
    /// In the file of 0.4.0: the key that followed from the certificate at the upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    derived_at_upgrade: Option<PublicKey>,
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
        let of_older_release =
            KeyFile::load(dir, node).filter(|file| file.derived_at_upgrade.is_none());
        let mut key = Self {
            exec_root: exec_root.into(),
            ..Self::default()
        };
        if let Some(file) = of_older_release.or_else(|| KeyFile::load(exec_root, node)) {
            key.claim = Claim::Granted;
            key.set(node, Some(file.key));
        }
        key
    }

    /// Returns the public key to report. The key that 0.4.0 has stored in `dir` stays until the next certificate, because nodes
    /// of that release lose packets at a change. With autolock, it goes at once.
    pub fn follow_certificate(&mut self, dir: &Path, identity: &Identity) -> PublicKey {
        let mut wanted = HostKey::from(identity.tunnel_key());
        if let Some(mut file) = KeyFile::load(dir, &identity.node_id) {
            let path = dir.join(NAME);
            let mut written = Ok(());
            if file.derived_at_upgrade.is_none() {
                file.derived_at_upgrade = wanted.public().ok();
                written = json::save(&path, &file, Survives::PowerCut);
            }
            if file.derived_at_upgrade == wanted.public().ok() && identity.unlock_key().is_none() {
                wanted = file.key;
            } else {
                written = disk::remove_file(&path, Survives::PowerCut);
            }
            if let Err(error) = written {
                warn!(%error, file = %path.display(), "cannot retire the former key of the tunnel: trying again");
            }
        }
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
                    derived_at_upgrade: None,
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
