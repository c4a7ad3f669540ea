//! Hosts made of network namespaces: for the tests, the demo and the benchmarks.
//!
//! ```text
//!   h1 eth0      h2 eth0            h3 eth0        outside eth0
//!      │            │                  │               │
//!  ┌───┴────────────┴───┐        ┌─────┴─────┐   ┌─────┴────┐
//!  │ seg1 198.18.1.0/24 │        │ seg2      │   │ seg0     │   one namespace: the switch
//!  └─────────┬──────────┘        └─────┬─────┘   └─────┬────┘
//!            └─────────────── router ──┴───────────────┘
//! ```
//!
//! Every box is a network namespace, and all links and addresses are inside of them, so no packet leaves
//! the lab. Addresses are from the range for benchmarks (RFC 2544), which Docker does not use.
//! A host runs its own daemon, Pontoon or Docker, with its own data, socket and cgroups, and is driven by the stock
//! `docker` CLI. [`Lab::partition`], [`Lab::loss`] and [`Lab::slow_down`] act in the switch:
//! a host's own link stays up. [`Lab::put_behind`] moves hosts behind a NAT or a firewall.
//!
//! A lab is a directory below [`ROOT`]. A test's lab is removed when its [`Lab`] is dropped, also after a panic, and that of a killed
//! test by the next test. A named lab stays until [`Lab::down`]. The lab uses the programs `ip` and `nft`, because it
//! tests our own kernel code and must not depend on it.
//!
//! It does not manage networks inside the hosts.
#![forbid(unsafe_code)]

mod cgroup;
mod cleanup;
mod daemon;
mod disk;
mod home;
mod host;
mod image;
mod logs;
mod mounts;
mod paths;
mod process;
mod router;
mod run;
mod skip;
mod slow_link;
mod state;
mod store_server;
mod system;
mod tier;
mod underlay;
mod watchdog;

pub use cleanup::{leftovers, sweep};
pub use host::Host;
pub use image::busybox_tar;
pub use lab_macros::test;
pub use logs::keep_log;
pub use mounts::hide_named_namespaces;
pub use paths::{ROOT, client};
pub use router::Router;
pub use run::{Output, in_netns};
pub use skip::{missing_client, skip, skip_part};
pub use store_server::StoreServer;
pub use system::System;
pub use tier::{begin_test, time_limit};
pub use watchdog::Watchdog;

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail};
use rustix::mount::MountFlags;
use state::State;

/// A running lab.
#[derive(Debug)]
pub struct Lab {
    state: State,
    /// Whether the lab is removed when this is dropped.
    owned: bool,
}

impl Lab {
    /// Starts a lab that ends with this process. `[2, 1]` stands for h1 and h2 on segment 1 and h3 on segment 2.
    ///
    /// If the test panics or is killed, the hosts' logs are kept below `target/test-logs/<test>/`.
    pub fn new(hosts_per_segment: &[usize]) -> Result<Self> {
        Self::build(Self::state_of_this_process(hosts_per_segment)?, true)
    }

    /// [`Self::new`] with the hosts' files on a tmpfs, whatever `/run` is on this machine. On a
    /// disk, daemons wait for each fsync, and each container's end syncs the whole file system.
    pub fn in_memory(hosts_per_segment: &[usize]) -> Result<Self> {
        let state = Self::state_of_this_process(hosts_per_segment)?;
        // Also below the mount: a sweep in another mount namespace sees only that.
        state.save()?;
        let lab = Self { state, owned: true };
        let dir = paths::dir(lab.name());
        rustix::mount::mount("lab", dir, "tmpfs", MountFlags::empty(), c"mode=700")
            .context("cannot mount a tmpfs for the lab")?;
        lab.state.save()?;
        underlay::build(&lab.state)?;
        Ok(lab)
    }

    fn state_of_this_process(hosts_per_segment: &[usize]) -> Result<State> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        sweep();
        let pid = std::process::id();
        let name = format!("t{pid}-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let mut state = State::new(&name, hosts_per_segment, process::Id::of(pid))?;
        state.logs = Some(logs::directory());
        Ok(state)
    }

    /// Starts a lab that outlives this process.
    pub fn up(name: &str, hosts_per_segment: &[usize]) -> Result<Self> {
        Self::build(State::new(name, hosts_per_segment, None)?, false)
    }

    fn build(state: State, owned: bool) -> Result<Self> {
        if state::names().contains(&state.name) {
            bail!("lab {} is up already: take it down first", state.name);
        }
        let mut lab = Self { state, owned };
        let built = lab.state.save().and_then(|()| underlay::build(&lab.state));
        if let Err(error) = built {
            lab.owned = true;
            return Err(error.context(format!("cannot build lab {}", lab.state.name)));
        }
        Ok(lab)
    }

    /// Opens a running lab. It stays when the returned value is dropped.
    pub fn open(name: &str) -> Result<Self> {
        let state = State::load(name).with_context(|| format!("no lab {name} is up"))?;
        Ok(Self {
            state,
            owned: false,
        })
    }

    /// Names of the running labs.
    pub fn list() -> Vec<String> {
        state::names()
    }

    pub fn name(&self) -> &str {
        &self.state.name
    }

    /// Names of the hosts, h1 first.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        let mut hosts: Vec<_> = self.state.hosts.iter().collect();
        hosts.sort_by_key(|(name, _)| (name.len(), *name));
        hosts.into_iter().map(|(name, _)| name.as_str())
    }

    /// One of [`Self::hosts`], or `outside`: a client beyond the router that runs no daemon.
    pub fn host(&self, name: &str) -> Result<Host> {
        let addr = self.state.address(name)?;
        let addr = self.state.home(name).map_or(addr, |home| home.addr);
        Ok(Host::new(&self.state.name, name, addr))
    }

    /// Separates these hosts from all others and from outside. They still reach each other. Several
    /// partitions add up. Hosts behind one [`Router`] are cut off together.
    pub fn partition(&mut self, hosts: &[&str]) -> Result<()> {
        for host in hosts {
            self.state.address(host)?;
        }
        let cut = hosts.iter().map(ToString::to_string).collect();
        self.state.cuts.push(cut);
        self.apply()
    }

    /// Limits the length of packets that the router forwards. It tells senders about longer ones.
    pub fn narrow(&mut self, mtu: u32) -> Result<()> {
        self.state.router_mtu = Some(mtu);
        self.apply()
    }

    /// Drops longer UDP and ICMP packets to and from the host without telling senders.
    pub fn swallow(&mut self, host: &str, longer_than: u32) -> Result<()> {
        self.state.address(host)?;
        self.state.swallowed.insert(host.to_string(), longer_than);
        self.apply()
    }

    /// Whether a partition names the host, or the host loses all its packets.
    pub fn is_cut_off(&self, host: &str) -> bool {
        let is_parted = self.state.cuts.iter().any(|cut| cut.contains(host));
        is_parted || self.state.loss.get(host) == Some(&100)
    }

    /// Ends all partitions, losses and limits.
    pub fn heal(&mut self) -> Result<()> {
        self.state.cuts.clear();
        self.state.loss.clear();
        self.state.router_mtu = None;
        self.state.swallowed.clear();
        self.apply()
    }

    /// Drops a percentage of the packets to and from the host at random. 0 ends this.
    pub fn loss(&mut self, host: &str, percent: u8) -> Result<()> {
        self.state.address(host)?;
        self.state.loss.insert(host.to_string(), percent.min(100));
        self.apply()
    }

    /// Gives a host whose `eth0` was deleted a new one, which is down and has no address.
    pub fn replug(&mut self, host: &str) -> Result<()> {
        underlay::replug(&self.state, host)
    }

    fn apply(&self) -> Result<()> {
        underlay::apply_faults(&self.state)?;
        underlay::apply_router_mtu(&self.state)?;
        self.state.save()
    }

    /// Takes the lab down and returns what could not be removed.
    pub fn down(mut self) -> Vec<String> {
        self.owned = true;
        let name = self.state.name.clone();
        drop(self);
        leftovers(&name)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        if std::thread::panicking()
            && let Some(kept) = logs::keep(&self.state)
        {
            eprintln!("LOGS: {}", kept.display());
        }
        cleanup::down(&self.state.name);
    }
}
