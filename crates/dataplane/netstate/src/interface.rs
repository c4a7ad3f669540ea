//! [`NetState`] as a trait, so that its callers can be tested without root.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Notify, oneshot};

use crate::announcement::announce_for;
use crate::conntrack::delete::ConntrackFilter;
use crate::desired::OwnerRows;
use crate::error::Error;
use crate::handle::NetState;
use crate::nftables::forward_filters::HostFilters;
use crate::report::{Comparison, FastPathUse, RecentTraffic, SeenFlows, Stats, Traffic};
use crate::row::Ns;
use crate::row::nft::Unsupported;
use crate::service_flows::GoneAddresses;

/// The methods of [`NetState`] that the network controller uses; see there for what they do.
#[async_trait]
pub trait KernelNetwork: Send + Sync + 'static {
    async fn set_many(&self, owners: Vec<OwnerRows>) -> Result<(), Error>;
    async fn remove_leftovers(&self) -> Result<usize, Error>;
    async fn delete_conntrack(&self, ns: Ns, filters: Vec<ConntrackFilter>)
    -> Result<usize, Error>;
    async fn reset_service_flows(&self, gone: GoneAddresses) -> Result<(), Error>;
    async fn has_parent(&self, kind: &'static str, links: Vec<String>) -> Result<bool, Error>;
    async fn link_kind(&self, name: String) -> Result<Option<String>, Error>;
    async fn host_filters(&self) -> Result<HostFilters, Error>;
    /// See [`NetState::next_firewall_change`].
    async fn next_firewall_change(&self) {
        std::future::pending().await
    }
    /// See [`NetState::watch_outside_routes`].
    async fn watch_outside_routes(&self, _changed: Arc<Notify>) -> Result<(), Error> {
        Ok(())
    }
    fn has_socket_balancing(&self) -> bool;
    fn has_egress_chains(&self) -> bool;
    fn has_bridge_chains(&self) -> bool;
    fn unsupported(&self) -> Unsupported;
    fn has_fast_path(&self) -> bool;
    async fn fast_path_use(&self, sockets: Ns, host: Ipv4Addr) -> Result<FastPathUse, Error>;
    async fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, Traffic>, Error>;
    /// See [`NetState::recent_traffic`].
    async fn recent_traffic(&self, devices: Vec<(Ns, String)>) -> Result<RecentTraffic, Error>;
    async fn take_flows(&self) -> Result<SeenFlows, Error>;
    async fn resolved_map(&self) -> Result<Option<u32>, Error>;
    fn stats(&self) -> Stats;
    async fn compare(&self) -> Result<Comparison, Error>;
    async fn pause_healing(&self, time: Duration) -> Result<(), Error>;
    fn netns_path(&self, ns: &Ns) -> PathBuf;
    /// Tells the neighbours on a link that it has these addresses.
    async fn announce(&self, ns: &Ns, link: String, addresses: Vec<IpAddr>) -> Result<(), Error>;
    /// Runs `job` inside a namespace, on a thread of its own. [`run_in`] also returns its result.
    async fn run_job(&self, ns: &Ns, job: Box<dyn FnOnce() + Send>) -> Result<(), Error>;
}

#[async_trait]
impl KernelNetwork for NetState {
    async fn set_many(&self, owners: Vec<OwnerRows>) -> Result<(), Error> {
        Self::set_many(self, owners).await
    }
    async fn remove_leftovers(&self) -> Result<usize, Error> {
        Self::remove_leftovers(self).await
    }
    async fn delete_conntrack(
        &self,
        ns: Ns,
        filters: Vec<ConntrackFilter>,
    ) -> Result<usize, Error> {
        Self::delete_conntrack(self, ns, filters).await
    }
    async fn reset_service_flows(&self, gone: GoneAddresses) -> Result<(), Error> {
        Self::reset_service_flows(self, gone).await
    }
    async fn has_parent(&self, kind: &'static str, links: Vec<String>) -> Result<bool, Error> {
        Self::has_parent(self, kind, links).await
    }
    async fn link_kind(&self, name: String) -> Result<Option<String>, Error> {
        Self::link_kind(self, name).await
    }
    async fn host_filters(&self) -> Result<HostFilters, Error> {
        Self::host_filters(self).await
    }
    async fn next_firewall_change(&self) {
        Self::next_firewall_change(self).await;
    }
    async fn watch_outside_routes(&self, changed: Arc<Notify>) -> Result<(), Error> {
        Self::watch_outside_routes(self, changed).await
    }
    fn has_socket_balancing(&self) -> bool {
        Self::has_socket_balancing(self)
    }
    fn unsupported(&self) -> Unsupported {
        Self::unsupported(self)
    }
    fn has_bridge_chains(&self) -> bool {
        Self::has_bridge_chains(self)
    }
    fn has_egress_chains(&self) -> bool {
        Self::has_egress_chains(self)
    }
    fn has_fast_path(&self) -> bool {
        Self::has_fast_path(self)
    }
    async fn fast_path_use(&self, sockets: Ns, host: Ipv4Addr) -> Result<FastPathUse, Error> {
        Self::fast_path_use(self, sockets, host).await
    }
    async fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, Traffic>, Error> {
        Self::fast_path_traffic(self).await
    }
    async fn recent_traffic(&self, devices: Vec<(Ns, String)>) -> Result<RecentTraffic, Error> {
        Self::recent_traffic(self, devices).await
    }
    async fn take_flows(&self) -> Result<SeenFlows, Error> {
        Self::take_flows(self).await
    }
    async fn resolved_map(&self) -> Result<Option<u32>, Error> {
        Self::resolved_map(self).await
    }
    fn stats(&self) -> Stats {
        Self::stats(self)
    }
    async fn compare(&self) -> Result<Comparison, Error> {
        Self::compare(self).await
    }
    async fn pause_healing(&self, time: Duration) -> Result<(), Error> {
        Self::pause_healing(self, time).await
    }
    fn netns_path(&self, ns: &Ns) -> PathBuf {
        Self::netns_path(self, ns)
    }
    async fn announce(&self, ns: &Ns, link: String, addresses: Vec<IpAddr>) -> Result<(), Error> {
        let send = move || announce_for(&link, None, &addresses);
        let sent = self.run_in(ns, send).await?;
        sent.map_err(|error| Error::new("cannot announce an address", error))
    }
    async fn run_job(&self, ns: &Ns, job: Box<dyn FnOnce() + Send>) -> Result<(), Error> {
        self.run_in(ns, job).await
    }
}

/// Runs `f` inside a namespace and returns its result: for example, to open a socket there.
pub async fn run_in<T: Send + 'static>(
    kernel: &dyn KernelNetwork,
    ns: &Ns,
    f: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let (done, result) = oneshot::channel();
    let job = Box::new(move || drop(done.send(f())));
    kernel.run_job(ns, job).await?;
    let panicked = |_| Error::new(format!("a task in netns {ns}"), "panicked");
    result.await.map_err(panicked)
}
