//! Managers write their objects back into a store that was wiped, or restored from a backup.

use tracing::warn;

use super::Manager;

/// How long the store has to stay behind, in ticks: a server that has just started may still replay its log. The last leader has
/// all entries, so it comes first.
const LEADER_WAITS: u32 = 3;
const OTHERS_WAIT: u32 = 10;

impl Manager {
    /// Called at each tick.
    pub(super) async fn write_back_if_lost(&mut self) {
        let is_ahead = self.problem.is_some() && self.log.is_ahead_of_store().await == Ok(true);
        self.ticks_ahead = if is_ahead { self.ticks_ahead + 1 } else { 0 };
        let (term, is_lossy) = {
            let applied = self.log.applied.lock();
            (applied.last.term, applied.lossy)
        };
        let wait = match self.own_term == Some(term) {
            true => LEADER_WAITS,
            false => OTHERS_WAIT,
        };
        if self.ticks_ahead <= wait || is_lossy {
            return;
        }
        warn!(
            "the swarm's external store has gone back in time: writing back the objects that this manager has"
        );
        (self.office, self.ticks_ahead) = (None, 0);
        if let Err(error) = self.log.write_back().await {
            warn!(%error, "cannot write the swarm's objects back: trying again");
        }
    }
}
