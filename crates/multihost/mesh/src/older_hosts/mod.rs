//! The packet keys of mesh protocol 2, which hosts of 0.3.0 and 0.4.0 speak. While one of them is a member, all hosts have such
//! keys with each other, since it may have to relay.

mod keyring;
mod rekey;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use disk::Survives;
use tokio::sync::Notify;
use tracing::warn;
use tunnel::{Peer, PeerStatus};

use self::keyring::Keyring;
use crate::address::{HostId, address};
use crate::records::Records;
use crate::secret::{HostKey, PublicKey, Secret};

/// How long the keys are kept after the last need, for the pairs that this host relays.
const LINGER: Duration = Duration::from_secs(30);

pub struct OlderHosts {
    /// Keeps the keys while the daemon restarts.
    file: PathBuf,
    state: Mutex<State>,
    /// There is a new session key.
    pub new_key: Notify,
}

struct State {
    keyring: Keyring,
    last_needed: Option<Instant>,
    /// The peers when the file was last written.
    saved: Option<Vec<Peer>>,
}

impl State {
    fn is_needed(&self) -> bool {
        self.last_needed.is_some_and(|at| at.elapsed() < LINGER)
    }
}

impl OlderHosts {
    /// Without the stored keys, packets only wait until the hosts have made new ones.
    pub fn load(file: PathBuf, owner: PublicKey) -> Self {
        let stored: Option<Keyring> = disk::json::load(&file).unwrap_or_else(|error| {
            warn!(file = %file.display(), %error, "cannot read the mesh's packet keys: making new ones");
            let _ = std::fs::remove_file(&file);
            None
        });
        let state = State {
            last_needed: stored.is_some().then(Instant::now),
            keyring: Keyring::new(owner, stored),
            saved: None,
        };
        Self {
            file,
            state: state.into(),
            new_key: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the peers for the tunnel, or none if no host needs them.
    pub fn peers(
        &self,
        own: (HostId, &HostKey),
        password: &Secret,
        records: &Records,
    ) -> Result<Vec<Peer>> {
        let mut state = self.state();
        if records
            .members()
            .any(|(_, host)| host.public_key.is_some() && host.tunnel().is_none())
        {
            state.last_needed = Some(Instant::now());
        }
        let mut peers = Vec::new();
        if state.is_needed() {
            let mut keys = state.keyring.configure(own, password, records);
            peers.extend(records.members().filter_map(|(id, host)| {
                Some(Peer {
                    address: address(host.number),
                    keys: keys.remove(&id)?,
                    endpoints: host.endpoints.clone(),
                })
            }));
        }
        // Other hosts use a key as soon as the tunnel has it, so the next daemon has to know it.
        if state.saved.as_ref() != Some(&peers) {
            let saved = if peers.is_empty() {
                state.keyring.clear();
                disk::remove_file(&self.file, Survives::Crash)
            } else {
                disk::json::save(&self.file, &state.keyring, Survives::Crash)
            };
            saved.with_context(|| format!("cannot write {}", self.file.display()))?;
            state.saved = Some(peers.clone());
        }
        Ok(peers)
    }

    /// Takes note of the tunnel's status. Adds the peers that answer only in protocol 2 to those that are `reached`.
    pub fn observe(
        &self,
        records: &Records,
        older: Vec<PeerStatus>,
        reached: &mut BTreeMap<Ipv4Addr, PeerStatus>,
    ) {
        let ids: BTreeMap<_, _> = records
            .members()
            .map(|(id, host)| (address(host.number), id))
            .collect();
        let mut state = self.state();
        for peer in older {
            if let Some(id) = ids.get(&peer.address) {
                state.keyring.observe(Instant::now(), *id, &peer);
            }
            if peer.key.is_some() && peer.endpoint.is_some() && !reached.contains_key(&peer.address)
            {
                state.last_needed = Some(Instant::now());
                reached.insert(peer.address, peer);
            }
        }
    }
}
