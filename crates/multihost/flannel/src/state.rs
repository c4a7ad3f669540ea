//! What the parts of an agent know together.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use netstate::ethtool::Offload;
use netstate::{Mac, NetState};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::error::Error;
use crate::identity::Identity;
use crate::lease::{Found, Subnets};
use crate::peer_probe::Target;
use crate::rows::{Site, backend_name};

/// Exists before its agent, so that it can tell what that is waiting for.
#[derive(Clone)]
pub struct AgentState {
    pub(crate) kernel: NetState,
    pub(crate) facts: watch::Sender<Facts>,
}

#[derive(Default)]
pub(crate) struct Facts {
    pub own: Option<(Arc<Site>, Subnets)>,
    pub peers: BTreeMap<Arc<str>, Peer>,
    /// The kernel has had the routes to all other hosts.
    pub has_routes: bool,
    /// Peers that answered before the start have not been pinged since.
    pub is_unchecked: bool,
    /// Why the start cannot go on, or what is wrong with etcd or the API server.
    pub waiting: Option<String>,
    pub address_problem: Option<String>,
    /// Why this host is to blame for a peer that no longer answers.
    pub fault: Option<String>,
    /// Of the paths that packets of full size do not pass.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    pub disabled_offload: Option<Offload>,
}

pub(crate) struct Peer {
    pub lease: Found,
    /// Why it has no routes.
    pub problem: Option<String>,
    /// Where tunnels send its packets.
    pub ends: Vec<IpAddr>,
    /// Its first VXLAN device.
    pub device: Option<(IpAddr, Mac)>,
    pub targets: Vec<Target>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Status {
    pub ready: bool,
    /// What is wrong with etcd, the API server or this host's address.
    pub waiting: Option<String>,
    /// Why this host is to blame for a peer that no longer answers.
    pub fault: Option<String>,
    pub backend: String,
    pub subnets: Vec<IpNet>,
    /// The longest packet that tunnels send.
    pub outer_mtu: u32,
    pub disabled_offload: Option<String>,
    pub peers: Vec<PeerStatus>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeerStatus {
    pub name: String,
    /// Why it has no routes.
    pub problem: Option<String>,
    pub address: Option<IpAddr>,
    /// That of its tunnel device, if a tunnel leads to it.
    pub inner_address: Option<IpAddr>,
    /// Only if packets of full size do not arrive.
    pub path_mtu: Option<u32>,
}

impl AgentState {
    /// Starts to manage the kernel's objects of a network.
    pub async fn start(identity: &Identity) -> Result<Self, Error> {
        let kernel =
            NetState::start(netstate::Config::host_only(identity.further_mark.clone())).await;
        Ok(Self {
            kernel: kernel.map_err(Error::KernelStart)?,
            facts: watch::Sender::default(),
        })
    }

    /// Returns why the agent is not ready, or `None` if it is.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        let facts = self.facts.borrow();
        if !facts.has_routes && facts.waiting.is_some() {
            // The reason may quote the API server, and the port has no login.
            return Some("the agent waits: its log and pontoon doctor say why".into());
        }
        if !facts.has_routes || facts.is_unchecked {
            return Some("the routes to the other hosts are not set up and checked yet".into());
        }
        facts.address_problem.clone().or(facts.fault.clone())
    }

    pub fn status(&self) -> Status {
        let own = self.status_without_peers();
        let facts = self.facts.borrow();
        let peer = |(name, peer): (&Arc<str>, &Peer)| {
            let lease = peer.lease.as_ref().ok();
            let inner = lease.and_then(|lease| lease.subnets.iter().next());
            let mtus = peer.ends.iter().filter_map(|end| facts.path_mtus.get(end));
            PeerStatus {
                name: name.to_string(),
                problem: peer.problem.clone(),
                address: lease.and_then(|lease| lease.attributes.public(inner?.addr().is_ipv6())),
                inner_address: peer.ends.first().and(inner).map(|subnet| subnet.addr()),
                path_mtu: mtus.min().copied(),
            }
        };
        Status {
            peers: facts.peers.iter().map(peer).collect(),
            ..own
        }
    }

    pub(crate) fn status_without_peers(&self) -> Status {
        let ready = self.why_not_ready().is_none();
        let facts = self.facts.borrow();
        let mut status = Status {
            ready,
            waiting: facts.address_problem.clone().or(facts.waiting.clone()),
            fault: facts.fault.clone(),
            disabled_offload: facts.disabled_offload.map(|offload| offload.name().into()),
            ..Status::default()
        };
        if let Some((site, subnets)) = &facts.own {
            status.backend = backend_name(&site.config.backend).into();
            status.subnets = subnets.iter().collect();
            status.outer_mtu = site.outer_mtu();
        }
        status
    }

    pub(crate) fn set_waiting(&self, reason: Option<String>) {
        self.facts
            .send_if_modified(|facts| replace(&mut facts.waiting, reason, "waiting"));
    }

    /// Returns whether that was a change.
    pub(crate) fn set_address_problem(&self, error: Option<&Error>) -> bool {
        let reason = error.map(|error| format!("this host has no usable address: {error}"));
        self.facts
            .send_if_modified(|facts| replace(&mut facts.address_problem, reason, "waiting"))
    }

    pub(crate) fn set_fault(&self, reason: Option<String>) {
        self.facts
            .send_if_modified(|facts| replace(&mut facts.fault, reason, "cut off"));
    }
}

/// Logs each reason once. Returns whether it has changed.
fn replace(known: &mut Option<String>, reason: Option<String>, condition: &str) -> bool {
    match &reason {
        _ if *known == reason => return false,
        Some(reason) => warn!("{condition}: {reason}"),
        None => info!("no longer {condition}"),
    }
    *known = reason;
    true
}
