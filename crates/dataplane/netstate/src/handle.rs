//! The public handle. It sends each request to the reconciler's thread and waits for the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ipnet::IpNet;
use rustix::event::EventfdFlags;
use tokio::sync::{Notify, oneshot, watch};

use crate::bpf::FastPath;
use crate::conntrack::delete::ConntrackFilter;
use crate::desired::OwnerRows;
use crate::error::Error;
use crate::host_firewall::HostFirewall;
use crate::netns;
use crate::nftables::forward_filters::HostFilters;
use crate::reconciler::{Counters, Job, Reconciler};
use crate::report::{Comparison, FastPathUse, FoundLink, RecentTraffic, SeenFlows, Stats, Traffic};
use crate::row::nft::Unsupported;
use crate::row::{Ns, Route, Row};
use crate::service_flows::GoneAddresses;

/// Where this daemon keeps its network namespaces, and how it marks what it creates.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for named namespaces: `Ns::Named("x")` is mounted on `netns_dir/x`. Nobody else may use it.
    /// Empty if there are none; then `CAP_NET_ADMIN` is all that is needed.
    pub netns_dir: PathBuf,
    /// The alias of this daemon's links. The names of its nftables tables start with it.
    pub mark: String,
    /// A cgroup of version 2 that is a parent of all containers' cgroups. Load balancing in sockets applies to it.
    pub cgroup: Option<PathBuf>,
}

impl Config {
    /// For a program that only works in the host's namespace.
    pub fn host_only(mark: String) -> Self {
        Self {
            netns_dir: PathBuf::new(),
            mark,
            cgroup: None,
        }
    }
}

/// A handle to the thread that manages the kernel's network state.
///
/// Clones use the same thread, which ends with the last of them. What it created in the kernel stays.
#[derive(Clone)]
pub struct NetState(Arc<Shared>);

struct Shared {
    jobs: mpsc::Sender<Job>,
    wake: Arc<OwnedFd>,
    counters: Arc<Counters>,
    has_socket_balancing: bool,
    has_egress_chains: bool,
    has_bridge_chains: bool,
    unsupported: Unsupported,
    has_fast_path: bool,
    /// The daemon's own network namespace.
    host: OwnedFd,
    netns_dir: PathBuf,
}

impl NetState {
    /// Starts the thread. The caller's network namespace becomes [`Ns::Host`].
    ///
    /// This changes nothing in the kernel yet, except that the directory of namespaces becomes a mount point.
    pub async fn start(config: Config) -> Result<Self, Error> {
        let failed =
            |e: std::io::Error| Error::new("cannot start managing the kernel's network state", e);
        let counters = Arc::new(Counters::default());
        let netns_dir = config.netns_dir;
        let mut reconciler = Reconciler::new(
            netns_dir.clone(),
            config.mark,
            config.cgroup.as_deref(),
            counters.clone(),
        )?;
        let has_socket_balancing = reconciler.has_socket_balancing();
        let mut probe = reconciler.nftables_probe()?;
        let has_egress_chains = probe.has_egress_chains();
        let has_bridge_chains = probe.has_bridge_chains();
        let unsupported = probe.unsupported();
        let harmless = Unsupported {
            demux_after_nat: unsupported.demux_after_nat,
            ..Unsupported::default()
        };
        if !has_egress_chains || !has_bridge_chains || unsupported != harmless {
            tracing::info!(
                has_egress_chains,
                has_bridge_chains,
                ?unsupported,
                "this kernel lacks features of nftables: pontoon doctor says what that costs"
            );
        }
        let wake = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|e| failed(e.into()))?;
        let wake = Arc::new(wake);
        let (jobs, queue) = mpsc::channel();
        let woken = wake.clone();
        std::thread::Builder::new()
            .name("netstate".into())
            .spawn(move || reconciler.run(&queue, &woken))
            .map_err(failed)?;
        Ok(NetState(Arc::new(Shared {
            jobs,
            wake,
            counters,
            has_socket_balancing,
            has_egress_chains,
            has_bridge_chains,
            unsupported,
            has_fast_path: !netns_dir.is_empty() && FastPath::is_supported(),
            host: netns::current().map_err(failed)?,
            netns_dir,
        })))
    }

    /// Replaces all rows of an owner. Returns once the kernel has them. On failure, the owner's former rows apply again.
    pub async fn set(&self, owner: &str, rows: Vec<Row>) -> Result<(), Error> {
        self.set_many(vec![(owner.to_owned(), rows)]).await
    }

    /// Replaces the rows of several owners in one batch, all or none.
    pub async fn set_many(&self, owners: Vec<OwnerRows>) -> Result<(), Error> {
        let (done, result) = oneshot::channel();
        self.send(Job::Set(owners, done))?;
        if let Some(update) = result.await.map_err(|_| stopped())?? {
            update.wait().await;
        }
        Ok(())
    }

    /// Keeps containers' packets passing the host's own firewall, from now on.
    ///
    /// This call, and each [`Self::set`] that adds or removes a bridge, also waits for that
    /// firewall, but for at most ten seconds.
    pub async fn keep_host_firewall(&self, config: HostFirewall) -> Result<(), Error> {
        let started = self.call(move |reconciler| reconciler.keep_host_firewall(config));
        started.await??.wait().await;
        Ok(())
    }

    /// Tells what other programs' rules do to the packets that the host forwards.
    pub async fn host_filters(&self) -> Result<HostFilters, Error> {
        self.call(Reconciler::host_filters).await?
    }

    /// Returns when another program has changed one of the host's nftables tables.
    pub async fn next_firewall_change(&self) {
        if let Ok(mut changes) = self.call(|reconciler| reconciler.firewall_changes()).await {
            // This fails if the reconciler has ended, which the caller's next call shows.
            let _ = changes.changed().await;
        }
    }

    /// Has `changed` notified whenever the [`crate::OutsideRoutes`] of a self-managed namespace may have changed.
    pub async fn watch_outside_routes(&self, changed: Arc<Notify>) -> Result<(), Error> {
        self.call(|reconciler| reconciler.outside_routes_changed = changed)
            .await
    }

    /// Removes all rows of an owner.
    pub async fn remove(&self, owner: &str) -> Result<(), Error> {
        self.set(owner, Vec::new()).await
    }

    /// Removes objects of a previous run that nobody has declared, now and from now on. Returns how many differences were
    /// repaired so far: on a dense host, the work inside containers goes on afterwards.
    ///
    /// Call this after a restart, once every owner has declared its rows again.
    pub async fn remove_leftovers(&self) -> Result<usize, Error> {
        self.call(Reconciler::remove_leftovers).await
    }

    /// Deletes connection tracking entries of a namespace. Returns how many there were. Connections that were translated to a
    /// selected address are reset.
    pub async fn delete_conntrack(
        &self,
        ns: Ns,
        filters: Vec<ConntrackFilter>,
    ) -> Result<usize, Error> {
        self.call(move |reconciler| reconciler.delete_conntrack(&ns, &filters))
            .await?
    }

    /// Resets the connections that were led from a service's address to these tasks. Rows must no longer lead there.
    pub async fn reset_service_flows(&self, gone: GoneAddresses) -> Result<(), Error> {
        self.call(move |reconciler| reconciler.reset_service_flows(&gone))
            .await?
    }

    /// Whether the host has any of these links, as a parent for a link of this kind (`macvlan` or `ipvlan`). Fails if the
    /// kernel does not support that kind.
    pub async fn has_parent(&self, kind: &'static str, links: Vec<String>) -> Result<bool, Error> {
        self.call(move |reconciler| reconciler.has_parent(kind, &links))
            .await?
    }

    /// The kernel's name for the kind of a link of the host: `bridge`, `vlan` and so on; empty for hardware. `None` if there is no
    /// such link.
    pub async fn link_kind(&self, name: String) -> Result<Option<String>, Error> {
        self.call(move |reconciler| reconciler.link_kind(&name))
            .await?
    }

    /// Describes a link in the host's namespace; `None` if there is no such link.
    pub async fn link(&self, link: &str) -> Result<Option<FoundLink>, Error> {
        let link = link.to_owned();
        self.call(move |reconciler| reconciler.link(&link)).await?
    }

    /// Treats a link that another program left in the host's namespace as one of ours, so that its row can replace it.
    pub async fn take_over_link(&self, link: &str) -> Result<(), Error> {
        let link = link.to_owned();
        self.call(move |reconciler| reconciler.take_over_link(&link))
            .await?
    }

    /// Deletes addresses, nftables tables or taken-over links that another program has left.
    pub async fn remove_foreign(&self, rows: Vec<Row>) -> Result<(), Error> {
        // Declaring them adopts them.
        self.set("foreign", rows).await?;
        self.remove("foreign").await
    }

    /// Replaces [`Config::mark`]. Call this before any row is declared.
    pub async fn set_mark(&self, mark: String) -> Result<(), Error> {
        self.call(move |reconciler| reconciler.set_mark(mark)).await
    }

    /// Treats routes to these networks as ours on every link, if they have our protocol number. Then [`Self::remove_leftovers`]
    /// also finds those on links that are not ours. A declared route into them replaces another program's.
    pub async fn own_routes_to(&self, networks: Vec<IpNet>) -> Result<(), Error> {
        self.call(move |reconciler| reconciler.own_routes_to(networks))
            .await
    }

    /// Gives rows for IPv4 and IPv6 that restrict what the host forwards. Those of a family are
    /// declared just before a [`Row::host_forwarding`] finds forwarding off, or at once if one of our
    /// programs has enabled it since the boot. A host that forwarded before never gets them.
    pub async fn restrict_forwarding(&self, rows: [Vec<Row>; 2]) -> Result<(), Error> {
        self.call(move |reconciler| reconciler.restrict_forwarding(rows))
            .await?
    }

    /// Disables the host's forwarding if one of our programs has enabled it. Returns whether one had.
    pub async fn undo_forwarding(&self) -> Result<bool, Error> {
        self.call(Reconciler::undo_forwarding).await?
    }

    /// Reads the host's main routing table, without link-local routes and those of routing daemons.
    pub async fn host_routes(&self) -> Result<BTreeSet<Route>, Error> {
        self.call(Reconciler::host_routes).await?
    }

    /// Returns a channel that signals when [`Self::host_routes`] may have changed.
    pub async fn host_route_changes(&self) -> Result<watch::Receiver<()>, Error> {
        self.call(|reconciler| reconciler.host_route_changes())
            .await
    }

    /// The file of a namespace, which an OCI runtime can join.
    pub fn netns_path(&self, ns: &Ns) -> PathBuf {
        match ns {
            Ns::Host => format!("/proc/{}/ns/net", std::process::id()).into(),
            Ns::Named(name) => self.0.netns_dir.join(name),
        }
    }

    /// Runs `f` inside a namespace, on a short-lived thread: for example, to open a socket there.
    pub async fn run_in<T: Send + 'static>(
        &self,
        ns: &Ns,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let failed = |e: std::io::Error| Error::new(format!("cannot enter netns {ns}"), e);
        let fd = match ns {
            Ns::Host => self.0.host.try_clone().map_err(failed)?,
            Ns::Named(name) => {
                netns::open(&netns::file_of(&self.0.netns_dir, name)?).map_err(failed)?
            }
        };
        let (done, result) = oneshot::channel();
        std::thread::Builder::new()
            .name("netns".into())
            .spawn(move || done.send(netns::join(fd.as_fd()).map(|()| f())))
            .map_err(failed)?;
        let panicked = |_| Error::new(format!("a task in netns {ns}"), "panicked");
        result.await.map_err(panicked)?.map_err(failed)
    }

    /// Whether `Row::ServiceClients` and `Row::Service` are supported. They need a kernel with BPF programs for cgroups, and
    /// [`Config::cgroup`].
    pub fn has_socket_balancing(&self) -> bool {
        self.0.has_socket_balancing
    }

    /// Whether nftables chains on the egress of a link are supported.
    pub fn has_egress_chains(&self) -> bool {
        self.0.has_egress_chains
    }

    /// Whether nftables chains of the family `bridge` are supported.
    pub fn has_bridge_chains(&self) -> bool {
        self.0.has_bridge_chains
    }

    /// Returns the nftables statements that rules have to do without.
    pub fn unsupported(&self) -> Unsupported {
        self.0.unsupported
    }

    /// Whether `Row::FastPath` is supported.
    pub fn has_fast_path(&self) -> bool {
        self.0.has_fast_path
    }

    /// Whether packets to this host, and from it, have just been able to take the fast path. After some traffic with the host, any
    /// other answer than [`FastPathUse::BothWays`] means that a firewall rule or IPsec policy of this host keeps them in the kernel.
    ///
    /// `sockets` is the namespace of the VXLAN sockets.
    pub async fn fast_path_use(&self, sockets: Ns, host: Ipv4Addr) -> Result<FastPathUse, Error> {
        self.call(move |reconciler| reconciler.fast_path_use(&sockets, host))
            .await?
    }

    /// Returns what the fast path has carried to and from other hosts, by the network's namespace. VXLAN devices do not count that.
    pub async fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, Traffic>, Error> {
        self.call(|reconciler| reconciler.fast_path_traffic())
            .await?
    }

    /// Tells where tunnels have sent packets: by host for networks with a fast path, and in all for these devices.
    pub async fn recent_traffic(&self, devices: Vec<(Ns, String)>) -> Result<RecentTraffic, Error> {
        self.call(move |reconciler| reconciler.recent_traffic(&devices))
            .await?
    }

    /// Returns what the [policy filters](crate::PolicyFilter) have counted since the last call.
    /// Call it regularly: it also removes the connections that have ended from their table.
    pub async fn take_flows(&self) -> Result<SeenFlows, Error> {
        self.call(Reconciler::take_flows).await?
    }

    /// Returns the id of the [map of resolved addresses](crate::ResolvedAddresses). The map comes
    /// with the first policy filter, and goes with the last.
    pub async fn resolved_map(&self) -> Result<Option<u32>, Error> {
        self.call(Reconciler::resolved_map).await?
    }

    pub fn stats(&self) -> Stats {
        self.0.counters.stats()
    }

    /// Compares everything with the kernel now and repairs the differences. Returns their descriptions.
    pub async fn audit(&self) -> Result<Vec<String>, Error> {
        self.call(Reconciler::audit).await
    }

    /// Compares everything with the kernel now and repairs nothing.
    pub async fn compare(&self) -> Result<Comparison, Error> {
        self.call(Reconciler::compare).await
    }

    /// Stops repairing differences for some time, so that an administrator can try changes by hand. Zero ends the pause.
    ///
    /// Changes that owners ask for are still applied. After the pause, all differences are repaired.
    pub async fn pause_healing(&self, time: Duration) -> Result<(), Error> {
        self.call(move |reconciler| reconciler.pause_healing(time))
            .await
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Reconciler) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        let job = Job::Run(Box::new(move |reconciler| {
            drop(done.send(job(reconciler)));
        }));
        self.send(job)?;
        result.await.map_err(|_| stopped())
    }

    fn send(&self, job: Job) -> Result<(), Error> {
        self.0.jobs.send(job).map_err(|_| stopped())?;
        self.0.wake();
        Ok(())
    }
}

fn stopped() -> Error {
    Error::new(
        "cannot reach the thread that manages the kernel's network state",
        "it has stopped",
    )
}

impl Shared {
    fn wake(&self) {
        // This only fails if the counter is full, and then the thread is awake anyway.
        let _ = rustix::io::write(&*self.wake, &1u64.to_ne_bytes());
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let _ = self.jobs.send(Job::Stop);
        self.wake();
    }
}
