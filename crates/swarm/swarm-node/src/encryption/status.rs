//! Describes for users how encrypted packets get to another host.

use std::net::{IpAddr, Ipv4Addr};

use engine_types::pontoon::{EncryptedPath, Encryption};
use engine_types::{Error, Result};
use tunnel::{KeyStatus, PeerStatus, Status};

use crate::anywhere::Paths;

/// The state of both processes.
#[derive(Debug, Default)]
pub struct TunnelStatus {
    pub(super) to_pontoon: Status,
    pub(super) to_docker: Status,
    /// The kernel encrypts for Docker's nodes, instead of a process.
    pub(super) in_kernel: bool,
}

pub fn describe(status: &TunnelStatus, host: IpAddr) -> Result<Encryption> {
    let IpAddr::V4(host) = host else {
        return Err(Error::unavailable(
            "encrypted networks need IPv4 addresses of the hosts",
        ));
    };
    let find = |status: &Status| status.peers.iter().find(|p| p.address == host).cloned();
    let (path, peer) = match find(&status.to_pontoon) {
        Some(peer) => (EncryptedPath::Udp, Some(peer)),
        None if status.in_kernel => (EncryptedPath::Kernel, in_kernel(host)?),
        None => (EncryptedPath::Esp, find(&status.to_docker)),
    };
    let (Some(peer), Some(key)) = (peer, &status.to_pontoon.key) else {
        return Err(Error::unavailable(
            "the process that encrypts packets does not know it yet",
        ));
    };
    Ok(encryption(path, peer, key))
}

/// Like [`describe`], for a node's address in the tunnel between all nodes.
pub fn describe_in_tunnel(paths: Paths, host: IpAddr) -> Result<Encryption> {
    let mut peers = paths.peers.into_iter().map(|peer| peer.status);
    let Some(peer) = peers.find(|peer| peer.address == host) else {
        let reason = paths
            .error
            .unwrap_or_else(|| "no node has this address".into());
        return Err(Error::unavailable(reason));
    };
    let age = peer.path.as_ref().and_then(|path| path.key_age);
    // Session keys have no tag.
    let key = KeyStatus {
        tag: 0,
        age: age.unwrap_or_default(),
    };
    Ok(encryption(EncryptedPath::Udp, peer, &key))
}

fn encryption(path: EncryptedPath, peer: PeerStatus, key: &KeyStatus) -> Encryption {
    let host = peer.address;
    Encryption {
        host: host.to_string(),
        path,
        endpoint: match path {
            EncryptedPath::Udp => peer.endpoint.map_or_else(String::new, |to| to.to_string()),
            // Docker's nodes have no port, and need not answer.
            _ => host.to_string(),
        },
        key: key.tag,
        key_seconds: key.age.as_secs(),
        sent_packets: peer.sent_packets,
        sent_bytes: peer.sent_bytes,
        received_packets: peer.received_packets,
        received_bytes: peer.received_bytes,
        dropped: peer.dropped,
    }
}

/// Adds up the counters of the kernel's keys for a host. Returns `None` if it has none.
fn in_kernel(host: Ipv4Addr) -> Result<Option<PeerStatus>> {
    let keys = netstate::esp_counters()
        .map_err(|error| Error::unavailable(format!("cannot read the kernel's keys: {error}")))?;
    let mut peer = None;
    for key in keys.iter().filter(|key| [key.from, key.to].contains(&host)) {
        let peer = peer.get_or_insert_with(|| PeerStatus::new(host));
        if key.to == host {
            peer.sent_packets += key.packets;
            peer.sent_bytes += key.bytes;
        } else {
            peer.received_packets += key.packets;
            peer.received_bytes += key.bytes;
        }
        if key.forged > 0 {
            *peer.dropped.entry("forged".into()).or_default() += u64::from(key.forged);
        }
    }
    Ok(peer)
}
