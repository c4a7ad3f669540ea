//! What the other parts of a manager know about the store and its leader.

use tracing::warn;

use super::Manager;
use crate::error::Error;
use crate::status::Status;

impl Manager {
    pub(super) fn raft_id(&mut self) -> u64 {
        let applied = self.log.applied.lock();
        let mut members = applied.members.values();
        if let Some(own) = members.find(|member| member.node_id == self.node_id) {
            self.raft_id = own.raft_id;
        }
        self.raft_id
    }

    /// Remembers whether the store can be used.
    pub(super) fn note(&mut self, result: &Result<(), Error>) {
        let problem = match result {
            Err(Error::Storage(reason)) => Some(reason.clone()),
            _ => None,
        };
        if let Some(reason) = &problem
            && self.problem.is_none()
        {
            warn!(reason, "the swarm's external store cannot be used");
        }
        self.problem = problem;
    }

    pub(super) fn publish_status(&mut self) {
        let raft_id = self.raft_id();
        let holder = self.holder.as_ref().map(|entry| entry.value.as_slice());
        let holder = holder.and_then(|id| std::str::from_utf8(id).ok()?.parse().ok());
        let applied = self.log.applied.lock();
        let lossy = "the swarm's objects have fields that this version does not know: this manager follows, but does not lead, so that nothing is lost";
        let lossy = applied.lossy.then(|| lossy.to_owned());
        let status = Status {
            raft_id,
            term: self.office.as_ref().map_or(applied.last.term, |o| o.term),
            leader: match &self.office {
                Some(_) => raft_id,
                None => holder.unwrap_or(0),
            },
            leads: self.office.is_some(),
            members: applied.members.clone(),
            removed: applied.removed.clone(),
            is_external: true,
            problem: self.problem.clone().or(lossy),
        };
        drop(applied);
        self.status.send_if_modified(|old| {
            let is_new = *old != status;
            *old = status;
            is_new
        });
    }
}
