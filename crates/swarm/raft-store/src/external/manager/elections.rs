//! Who leads: the manager whose lease keeps the key `leader/id`.

use std::time::Duration;

use kv::Expected;
use raft::eraftpb::EntryType;
use tokio::time::Instant;
use tracing::{debug, info};

use super::{Manager, Office, TICK};
use crate::error::Error;
use crate::external::log::failed;

/// How long a leader may be silent. Consul has no shorter leases.
const LEASE: Duration = Duration::from_secs(10);

impl Manager {
    /// Becomes the leader if there is none.
    pub(super) async fn lead_if_free(&mut self) {
        let own_value = self.raft_id().to_string().into_bytes();
        let expected = match &self.holder {
            None => Expected::Absent,
            // From before a restart, or from a term that ended with an error.
            Some(own) if own.value == own_value => Expected::Version(own.version),
            Some(_) => return,
        };
        let may_lead = {
            let applied = self.log.applied.lock();
            applied.members.contains_key(&self.raft_id) && !applied.lossy
        };
        if self.office.is_some() || !may_lead || Instant::now() < self.rest_until {
            return;
        }
        // The next attempt is a tick away.
        self.rest_until = Instant::now() + TICK / 2;
        match self.lead(expected).await {
            Ok(()) => info!("this manager leads the swarm"),
            Err(error) => debug!(%error, "this manager does not lead"),
        }
    }

    async fn lead(&mut self, expected: Expected) -> Result<(), Error> {
        let lease = self.store.lease(LEASE).await.map_err(failed)?;
        let (key, value) = (self.leader_key(), self.raft_id.to_string().into_bytes());
        let put = self.store.put(&key, &value, expected, Some(&lease)).await;
        let version = put.map_err(failed)?;
        self.holder = Some(kv::Entry {
            key,
            value,
            version,
            lease: None,
        });
        loop {
            self.log.catch_up().await?;
            let term = self.log.last() + 1;
            let first = self.log.append(term, EntryType::EntryNormal, Vec::new());
            match first.await {
                Ok(()) => {
                    (self.office, self.own_term) = (Some(Office { lease, term }), Some(term));
                    return Ok(());
                }
                // The former leader has just written its last entry.
                Err(Error::NotLeader) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Stops leading if another manager has taken this one for dead.
    pub(super) async fn check_office(&mut self) {
        let own = self.raft_id.to_string();
        let is_other = |holder: &Option<kv::Entry>| {
            let holder = holder.as_ref();
            holder.is_some_and(|holder| holder.value != own.as_bytes())
        };
        // The event may be older than this manager's term.
        if self.office.is_some()
            && is_other(&self.holder)
            && let Ok(holder) = self.store.get(&self.leader_key()).await
        {
            if is_other(&holder) {
                self.office = None;
            }
            self.holder = holder;
        }
    }

    /// Lets the managers choose another leader before its lease is over.
    pub(super) async fn remove_dead_leader(&mut self, dead: u64) {
        let Some(holder) = &self.holder else {
            return;
        };
        if self.office.is_some() || holder.value != dead.to_string().as_bytes() {
            return;
        }
        let expected = Expected::Version(holder.version);
        let deleted = self.store.delete(&self.leader_key(), expected).await;
        if deleted.is_ok() {
            self.holder = None;
        }
    }

    pub(super) fn leader_key(&self) -> String {
        format!("{}/id", self.leader_dir)
    }
}
