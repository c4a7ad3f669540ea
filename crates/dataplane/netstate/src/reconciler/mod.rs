//! The thread that owns all kernel sockets.
//!
//! It applies the changes that owners ask for, listens for changes made by others, and repairs differences. `events` decides
//! where to look after a notification, `heal` compares and repairs.

mod events;
mod forwarding;
mod heal;
mod host_firewall;
mod host_routes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use tokio::sync::{Notify, oneshot, watch};

use crate::apply::{Mode, Outcome};
use crate::bpf::Balancer;
use crate::challenge::{MAX_DOUBTFUL, challenge};
use crate::conntrack::delete::{self, ConntrackFilter};
use crate::conntrack::list::{self, Waiting};
use crate::desired::{Change, Desired, OwnerRows};
use crate::error::{Error, missing_link_kind};
use crate::host_firewall::{Keeper, PendingUpdate};
use crate::kernel::Kernel;
use crate::namespaces::Namespaces;
use crate::netlink::{Monitor, Protocol};
use crate::nftables::cache::Cache;
use crate::nftables::forward_filters::HostFilters;
use crate::nftables::probe::Probe;
use crate::report::{FastPathUse, FoundLink, RecentTraffic, SeenFlows, Stats, Traffic};
use crate::row::{Ns, Row};
use crate::rtnetlink::link;
use crate::service_flows::{GoneAddresses, docker_macs};

/// The most jobs to run before looking at notifications.
const JOBS_AT_ONCE: usize = 64;
/// The most datagrams of notifications to read before looking at jobs, so that a flood of them blocks nobody.
const NOTIFICATIONS_AT_ONCE: usize = 512;
/// How often the host's firewall and the BPF programs of the cgroup are checked, and at most how often all rows are.
const AUDIT_INTERVAL: Duration = Duration::from_secs(30);
/// The time between two comparisons of all rows grows by this much, so that they take less than 1 % of a core.
const AUDIT_FOR_NAMESPACE: Duration = Duration::from_millis(300);
const AUDIT_FOR_ROW: Duration = Duration::from_millis(4);

/// Multicast groups for links, neighbours, IPv4 addresses, routes and rules, IPv6 addresses and routes, and nexthops.
const ROUTE_GROUPS: u32 =
    1 | 1 << 2 | 1 << 4 | 1 << 6 | 1 << 7 | 1 << 8 | 1 << 10 | 1 << 18 | 1 << 31;
/// `NFNLGRP_NFTABLES`
const NFTABLES_GROUP: u32 = 1 << 6;

/// A change of bridges is answered with the update of the host's firewall that it has started.
type SetResult = oneshot::Sender<Result<Option<PendingUpdate>, Error>>;

pub enum Job {
    Set(Vec<OwnerRows>, SetResult),
    Run(Box<dyn FnOnce(&mut Reconciler) + Send>),
    Stop,
}

#[derive(Debug, Default)]
pub struct Counters {
    pub rows: AtomicU64,
    pub applied: AtomicU64,
    pub healed: AtomicU64,
    pub failed: AtomicU64,
    pub overflows: AtomicU64,
}

impl Counters {
    pub fn stats(&self) -> Stats {
        Stats {
            rows: self.rows.load(Ordering::Relaxed),
            applied: self.applied.load(Ordering::Relaxed),
            healed: self.healed.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            overflows: self.overflows.load(Ordering::Relaxed),
        }
    }
}

fn count(counter: &AtomicU64, by: usize) {
    counter.fetch_add(by as u64, Ordering::Relaxed);
}

/// The parts of a namespace that must be compared with the desired rows.
#[derive(Debug, Default)]
struct Dirty {
    /// Links with notifications. Our own changes cause them, too, so these links are checked first, and everything else only
    /// if one of them differs.
    links: BTreeSet<String>,
    /// All links, entries and sysctls.
    rtnetlink: bool,
    /// All declared nftables tables.
    nftables: bool,
    /// Tables that a previous run left and nobody has declared.
    undeclared_tables: bool,
}

impl Dirty {
    fn all_declared() -> Self {
        Dirty {
            rtnetlink: true,
            nftables: true,
            ..Dirty::default()
        }
    }

    fn everything() -> Self {
        Dirty {
            undeclared_tables: true,
            ..Dirty::all_declared()
        }
    }
}

pub struct Reconciler {
    kernel: Kernel,
    desired: Desired,
    counters: Arc<Counters>,
    /// The counts of full tables that have been reported.
    overflows: BTreeMap<String, u64>,
    /// Whether to remove objects that are ours but that nobody has declared. False after a start, until all owners have
    /// declared their rows again.
    remove_undeclared: bool,
    /// For IPv4 and IPv6: rows that wait until we enable the host's forwarding.
    forwarding_restrictions: [Vec<Row>; 2],
    host_firewall: Option<Keeper>,
    /// `None` after another program has changed the host's tables.
    host_filters: Option<HostFilters>,
    host_routes_changed: watch::Sender<()>,
    foreign_tables_changed: watch::Sender<()>,
    /// See [`crate::NetState::watch_outside_routes`].
    pub outside_routes_changed: Arc<Notify>,
    rtnetlink_monitor: Monitor,
    nftables_monitor: Monitor,
    dirty: BTreeMap<Ns, Dirty>,
    /// When the first namespace in `dirty` was added.
    dirty_since: Option<Instant>,
    healed_at: BTreeMap<Ns, Instant>,
    /// Namespaces that have yet to be compared in this round, one between two batches of jobs.
    unaudited: BTreeSet<Ns>,
    /// Namespaces that may still have leftovers of a previous run.
    unswept: BTreeSet<Ns>,
    last_audit: Instant,
    /// Differences are not repaired before this time.
    paused_until: Instant,
}

/// Starts load balancing in sockets. Without it, services are reached by routes.
fn start_balancer(cgroup: &Path) -> Option<Balancer> {
    match Balancer::start(cgroup) {
        Ok(balancer) => Some(balancer),
        Err(error) => {
            tracing::info!(%error, cgroup = %cgroup.display(), "no load balancing in sockets: cannot attach eBPF programs");
            None
        }
    }
}

impl Reconciler {
    pub fn new(
        netns_dir: PathBuf,
        mark: String,
        cgroup: Option<&Path>,
        counters: Arc<Counters>,
    ) -> Result<Self, Error> {
        let open = match netns_dir.is_empty() {
            true => Monitor::open,
            false => Monitor::open_for_all,
        };
        let listen = |protocol, groups| {
            open(protocol, groups).map_err(|e| {
                Error::new("cannot listen for changes of the kernel's network state", e)
            })
        };
        Ok(Reconciler {
            kernel: Kernel {
                namespaces: Namespaces::new(netns_dir)?,
                nftables: Cache::default(),
                mark,
                balancer: cgroup.and_then(start_balancer),
                fast_paths: BTreeMap::new(),
                policy_filters: None,
                filtered: BTreeMap::new(),
                lacks_link_filters: false,
                link_names: BTreeMap::new(),
                own_routes_to: Vec::new(),
            },
            desired: Desired::default(),
            counters,
            overflows: BTreeMap::new(),
            remove_undeclared: false,
            forwarding_restrictions: Default::default(),
            host_firewall: None,
            host_filters: None,
            host_routes_changed: watch::Sender::new(()),
            foreign_tables_changed: watch::Sender::new(()),
            outside_routes_changed: Arc::default(),
            rtnetlink_monitor: listen(Protocol::Route, ROUTE_GROUPS)?,
            nftables_monitor: listen(Protocol::Netfilter, NFTABLES_GROUP)?,
            dirty: BTreeMap::new(),
            dirty_since: None,
            healed_at: BTreeMap::new(),
            unaudited: BTreeSet::new(),
            unswept: BTreeSet::new(),
            last_audit: Instant::now(),
            paused_until: Instant::now(),
        })
    }

    pub fn has_socket_balancing(&self) -> bool {
        self.kernel.balancer.is_some()
    }

    pub fn nftables_probe(&mut self) -> Result<Probe<'_>, Error> {
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        let failed = |e| Error::new("cannot open nftables", e);
        Ok(Probe {
            socket: host.netfilter().map_err(failed)?,
            mark: &self.kernel.mark,
        })
    }

    /// Runs until `Job::Stop`. The sender of a job writes to `wake`.
    pub fn run(mut self, jobs: &mpsc::Receiver<Job>, wake: &OwnedFd) {
        let mut next_audit = Instant::now() + AUDIT_INTERVAL;
        let mut more = false;
        loop {
            let now = Instant::now();
            let is_auditing = !(self.unaudited.is_empty() && self.unswept.is_empty());
            let audit = self
                .paused_until
                .max(if is_auditing { now } else { next_audit });
            let due = self.heal_due().unwrap_or(audit).min(audit);
            let idle = due.saturating_duration_since(now);
            self.wait(wake, if more { Duration::ZERO } else { idle });
            more = true;
            let mut sets = Vec::new();
            for _ in 0..JOBS_AT_ONCE {
                match jobs.try_recv() {
                    Ok(Job::Set(owners, done)) => sets.push((owners, done)),
                    Ok(Job::Run(job)) => {
                        self.set_all(std::mem::take(&mut sets));
                        job(&mut self);
                    }
                    Ok(Job::Stop) | Err(mpsc::TryRecvError::Disconnected) => {
                        return self.set_all(sets);
                    }
                    Err(mpsc::TryRecvError::Empty) => {
                        more = false;
                        break;
                    }
                }
            }
            self.set_all(sets);
            self.read_notifications(NOTIFICATIONS_AT_ONCE);
            self.kernel.namespaces.close_unused_sockets();
            let now = Instant::now();
            if self.heal_due().is_some_and(|due| due <= now) {
                self.heal_dirty(now);
            }
            if now >= next_audit.max(self.paused_until) {
                self.host_firewall.iter().for_each(Keeper::audit);
                self.reattach_programs();
                self.report_overflows();
                // Elements of sets may have changed.
                self.kernel.follow_firewall(&self.desired);
                self.start_audit_if_due(now);
                next_audit = Instant::now() + AUDIT_INTERVAL;
            }
            if now >= self.paused_until {
                if let Some(ns) = self.unaudited.pop_first() {
                    self.audit_namespace(&ns);
                }
                self.sweep_next();
            }
        }
    }

    fn start_audit_if_due(&mut self, now: Instant) {
        let namespaces = self.desired.namespaces();
        let interval = AUDIT_FOR_NAMESPACE * namespaces.len() as u32
            + AUDIT_FOR_ROW * self.desired.len() as u32;
        if now >= self.last_audit + interval {
            (self.unaudited, self.last_audit) = (namespaces, now);
        }
    }

    pub fn pause_healing(&mut self, time: Duration) {
        self.paused_until = Instant::now() + time;
        if let Some(keeper) = &self.host_firewall {
            keeper.pause_healing(self.paused_until);
        }
    }

    fn wait(&self, wake: &OwnedFd, timeout: Duration) {
        let mut fds = [
            PollFd::from_borrowed_fd(wake.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.rtnetlink_monitor.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.nftables_monitor.as_fd(), PollFlags::IN),
        ];
        let timeout = Timespec {
            tv_sec: timeout.as_secs() as i64,
            tv_nsec: i64::from(timeout.subsec_nanos()),
        };
        // A signal may end this early, which does no harm.
        let _ = rustix::event::poll(&mut fds, Some(&timeout));
        let mut count = [0; 8];
        let _ = rustix::io::read(wake, &mut count);
    }

    /// Applies all waiting requests in one batch, because the kernel delays some changes and then does so only once. If that
    /// fails, applies them one by one.
    fn set_all(&mut self, mut sets: Vec<(Vec<OwnerRows>, SetResult)>) {
        if sets.len() > 1 {
            let all = sets.iter().flat_map(|(owners, _)| owners.clone()).collect();
            if let Ok(update) = self.set(all) {
                for (_, done) in sets.drain(..) {
                    let _ = done.send(Ok(update.clone()));
                }
            }
        }
        for (owners, done) in sets {
            let result = self.set(owners);
            if result.is_err() {
                count(&self.counters.failed, 1);
            }
            let _ = done.send(result);
        }
    }

    /// Whether any of these links is in the host's namespace. Fails if the kernel has no links of this kind.
    pub fn has_parent(&mut self, kind: &str, links: &[String]) -> Result<bool, Error> {
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        if let Err(nack) = host.rtnetlink.request(link::probe(kind))
            && nack.errno == Errno::OPNOTSUPP
        {
            let what = format!("cannot create links of type {kind}");
            return Err(Error::new(what, missing_link_kind(kind)));
        }
        let names: Vec<&str> = links.iter().map(String::as_str).collect();
        let found = self.kernel.links(&Ns::Host, &names)?;
        Ok(found.iter().any(Option::is_some))
    }

    pub fn link_kind(&mut self, name: &str) -> Result<Option<String>, Error> {
        let found = self.kernel.link(&Ns::Host, name)?;
        Ok(found.map(|link| link.kind))
    }

    pub fn link(&mut self, link: &str) -> Result<Option<FoundLink>, Error> {
        let found = self.kernel.link(&Ns::Host, link)?;
        Ok(found.map(|link| FoundLink {
            alias: link.alias,
            index: link.index,
            has_carrier: link.has_carrier,
            mtu: link.mtu,
            mac: link.mac,
            local: link.vxlan.local,
            lower: link.vxlan.lower,
        }))
    }

    pub fn fast_path_use(&self, sockets: &Ns, host: Ipv4Addr) -> Result<FastPathUse, Error> {
        self.kernel.fast_path_use(sockets, host)
    }

    pub fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, Traffic>, Error> {
        self.kernel.fast_path_traffic(&self.desired)
    }

    pub fn recent_traffic(&mut self, devices: &[(Ns, String)]) -> Result<RecentTraffic, Error> {
        self.kernel.recent_traffic(devices)
    }

    pub fn take_flows(&mut self) -> Result<SeenFlows, Error> {
        if let Err(error) = self.kernel.sweep_connections(&self.desired) {
            tracing::warn!(%error, "cannot remove ended connections from the policy filters");
        }
        self.kernel.take_flows()
    }

    pub fn resolved_map(&mut self) -> Result<Option<u32>, Error> {
        let filters = self.kernel.policy_filters.as_ref();
        let id = filters.map(|filters| filters.resolved_map()).transpose();
        id.map_err(|error| Error::new("the policy filters' map of resolved addresses", error))
    }

    pub fn take_over_link(&mut self, name: &str) -> Result<(), Error> {
        let Some(found) = self.kernel.link(&Ns::Host, name)? else {
            return Ok(());
        };
        let [alias, _] = link::configure(found.index, &self.kernel.mark, None);
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        let answer = host.rtnetlink.request(alias);
        answer.map_err(|nack| Error::new(format!("cannot take over link {name}"), nack.errno))?;
        Ok(())
    }

    pub fn set_mark(&mut self, mark: String) {
        self.kernel.mark = mark;
    }

    pub fn own_routes_to(&mut self, networks: Vec<IpNet>) {
        self.kernel.own_routes_to = networks;
    }

    pub fn delete_conntrack(
        &mut self,
        ns: &Ns,
        filters: &[ConntrackFilter],
    ) -> Result<usize, Error> {
        let what = "cannot delete conntrack entries";
        let namespace = self.kernel.namespaces.get(ns)?;
        let socket = namespace.netfilter().map_err(|e| Error::new(what, e))?;
        let mut lost = Vec::new();
        let mut doubtful = Vec::new();
        let note = |attributes: &[u8]| {
            if let Some(entry) = list::parse(attributes)
                && entry.original.1 != entry.reply.0
                && filters.contains(&ConntrackFilter::Address(entry.reply.0.ip()))
            {
                match list::waiting(attributes) {
                    Some(Waiting::Yes) => lost.push(entry.original),
                    Some(Waiting::Perhaps) => doubtful.push(entry.original),
                    None => {}
                }
            }
        };
        let count =
            delete::delete(socket, filters, note).map_err(|nack| Error::new(what, nack.errno))?;
        lost.extend(doubtful.iter().take(MAX_DOUBTFUL));
        challenge(namespace, &lost).map_err(|e| Error::new("cannot reset connections", e))?;
        Ok(count)
    }

    pub fn reset_service_flows(&mut self, gone: &GoneAddresses) -> Result<(), Error> {
        let reset = self.kernel.reset_service_flows(&self.desired, gone);
        // Connections to Docker's tasks are translated by conntrack.
        let macs = Row::NftSet(docker_macs(&gone.router));
        if self.desired.get(&macs.key()).is_some() {
            let filters = gone.addresses.iter().copied().map(ConntrackFilter::Address);
            self.delete_conntrack(&gone.router, &Vec::from_iter(filters))?;
        }
        reset.map_err(|e| Error::new("cannot reset connections", e))
    }

    fn report_overflows(&mut self) {
        let counts = self.kernel.service_overflows(&self.desired);
        for (table, total) in &counts {
            let times = total.saturating_sub(self.overflows.get(table).copied().unwrap_or(0));
            if times > 0 {
                tracing::warn!(
                    table,
                    times,
                    "a table of load balancing was full: some flows may move or hang"
                );
                self.counters.overflows.fetch_add(times, Ordering::Relaxed);
            }
        }
        self.overflows = counts;
    }

    /// Replaces the rows of these owners. If that fails, everything is undone.
    fn set(&mut self, owners: Vec<OwnerRows>) -> Result<Option<PendingUpdate>, Error> {
        self.prepare_forwarding(owners.iter().flat_map(|(_, rows)| rows))?;
        self.apply_owners(owners)
    }

    fn apply_owners(&mut self, owners: Vec<OwnerRows>) -> Result<Option<PendingUpdate>, Error> {
        let (changes, undo) = self.desired.set(owners);
        let total = changes.len();
        let keeper = self.host_firewall.as_ref();
        let bridges_changed = keeper.is_some_and(|k| changes.iter().any(|c| k.depends_on(&c.key)));
        let mode = Mode::StopAtError;
        let mut outcome = self.kernel.apply(changes, &self.desired, mode);
        let Some(error) = outcome.errors.pop() else {
            count(&self.counters.applied, total);
            let rows = self.desired.len() as u64;
            self.counters.rows.store(rows, Ordering::Relaxed);
            self.restore_links(&outcome);
            let mut update = None;
            if bridges_changed && let Some(keeper) = &mut self.host_firewall {
                keeper.set_bridges(&self.desired);
                update = Some(keeper.pending_update());
            }
            // After the next batch, the notifications about this one would look like somebody else's changes.
            self.read_notifications(NOTIFICATIONS_AT_ONCE + 4 * total);
            return Ok(update);
        };
        self.desired.undo(undo);
        let done = std::mem::take(&mut outcome.done);
        let reversed = done.into_iter().rev().map(Change::reversed).collect();
        let undone = self.kernel.apply(reversed, &self.desired, Mode::Continue);
        for error in &undone.errors {
            tracing::warn!(%error, "cannot undo a change");
        }
        self.restore_links(&outcome);
        self.restore_links(&undone);
        Err(error)
    }

    /// Restores the entries of recreated links, and logs errors.
    fn restore_links(&mut self, outcome: &Outcome) {
        for error in self.restore_entries(outcome).1 {
            tracing::warn!(%error, "cannot restore addresses, routes or neighbours of a recreated link");
        }
    }
}
