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
use crate::lease::{Found, Subnets};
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
    pub is_ready: bool,
    pub waiting: Option<String>,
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
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Status {
    pub ready: bool,
    /// What is wrong with etcd, the API server or this host's address.
    pub waiting: Option<String>,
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
    /// Starts to manage the kernel's objects that have this mark.
    pub async fn start(mark: &str) -> Result<Self, Error> {
        let kernel = NetState::start(netstate::Config::host_only(mark.into())).await;
        Ok(Self {
            kernel: kernel.map_err(Error::KernelStart)?,
            facts: watch::Sender::default(),
        })
    }

    pub fn is_ready(&self) -> bool {
        self.facts.borrow().is_ready
    }

    pub fn status(&self) -> Status {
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
        let mut status = Status {
            ready: facts.is_ready,
            waiting: facts.waiting.clone(),
            disabled_offload: facts.disabled_offload.map(|offload| offload.name().into()),
            peers: facts.peers.iter().map(peer).collect(),
            ..Status::default()
        };
        if let Some((site, subnets)) = &facts.own {
            status.backend = backend_name(&site.config.backend).into();
            status.subnets = subnets.iter().collect();
            status.outer_mtu = site.outer_mtu();
        }
        status
    }

    /// Logs each reason once.
    pub(crate) fn set_waiting(&self, reason: Option<String>) {
        self.facts.send_modify(|facts| {
            match &reason {
                _ if facts.waiting == reason => {}
                Some(reason) => warn!("waiting: {reason}"),
                None => info!("the wait is over"),
            }
            facts.waiting = reason;
        });
    }
}
