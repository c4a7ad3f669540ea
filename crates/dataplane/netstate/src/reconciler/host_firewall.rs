//! Keeps the host's firewall in step with the rows.

use super::Reconciler;
use crate::host_firewall::{HostFirewall, Keeper};
use crate::nftables::read;
use crate::row::Ns;

impl Reconciler {
    pub fn keep_host_firewall(&mut self, config: HostFirewall) {
        self.host_firewall = Some(Keeper::new(config));
        self.sync_host_firewall();
    }

    pub(super) fn sync_host_firewall(&mut self) {
        let Some(keeper) = &mut self.host_firewall else {
            return;
        };
        let host = self.kernel.namespaces.get(&Ns::Host).ok();
        let socket = host.and_then(|host| host.netfilter().ok());
        let tables = socket.and_then(|socket| read::tables(socket, &Ns::Host).ok());
        keeper.sync(
            &self.desired,
            &tables.unwrap_or_default(),
            self.remove_undeclared,
        );
    }
}
