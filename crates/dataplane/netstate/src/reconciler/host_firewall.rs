//! Keeps the host's firewall in step with the rows.

use subprocess::firewall::Iptables;

use super::Reconciler;
use crate::error::Error;
use crate::host_firewall::{HostFirewall, Keeper, PendingUpdate};
use crate::nftables::forward_filters::{self, HostFilters};
use crate::nftables::input_filters;
use crate::nftables::input_firewall::InputFirewall;
use crate::row::Ns;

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

    pub fn firewall_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.foreign_tables_changed.subscribe()
    }

    pub fn host_filters(&mut self) -> Result<HostFilters, Error> {
        let mut filters = match self.host_filters.take() {
            Some(known) => known,
            None => {
                let what = "cannot read this host's firewall rules";
                let socket = self.kernel.namespaces.get(&Ns::Host)?.netfilter();
                let socket = socket.map_err(|e| Error::new(what, e))?;
                let read = forward_filters::read(socket, &self.kernel.mark);
                let mut filters = read.map_err(|nack| Error::new(what, nack.errno))?;
                let input = input_filters::read(socket, &self.kernel.mark);
                filters.input = input.map_err(|nack| Error::new(what, nack.errno))?;
                filters
            }
        };
        self.host_filters = Some(filters.clone());
        // These rules are not in nftables.
        filters.filters_ipv6 |= Iptables::V6.has_legacy_filter();
        let legacy = Iptables::BOTH.map(Iptables::has_legacy_filter);
        // Its changes are not announced, so the table may have got a rule since it was listed.
        for v6 in [false, true]
            .into_iter()
            .filter(|v6| legacy[usize::from(*v6)])
        {
            filters
                .input
                .add_firewall(InputFirewall::IptablesLegacy, v6);
        }
        if let Some(keeper) = &self.host_firewall {
            let of_iptables = keeper.lacking_ipv6(filters.filters_ipv6);
            filters.lacking_ipv6.extend(of_iptables);
            if legacy.contains(&true) {
                filters.input.merge(&keeper.input_filters());
            }
        }
        Ok(filters)
    }
}
