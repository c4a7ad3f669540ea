//! Keeps the host's firewall in step with the rows.

use super::Reconciler;
use crate::error::Error;
use crate::host_firewall::{HostFirewall, Keeper, PendingUpdate};

impl Reconciler {
    pub fn keep_host_firewall(&mut self, config: HostFirewall) -> Result<PendingUpdate, Error> {
        let keeper = Keeper::start(config)
            .map_err(|e| Error::new("cannot start the thread for the host's firewall", e))?;
        let keeper = self.host_firewall.insert(keeper);
        keeper.pause_healing(self.paused_until);
        keeper.set_bridges(&self.desired);
        if self.remove_undeclared {
            keeper.remove_undeclared();
        }
        Ok(keeper.pending_update())
    }
}
