//! Describes the path to each node.

use std::time::Instant;

use super::{Node, Swarm};
use crate::config::{NotDirect, PathKind, PathStatus, PeerStatus};
use crate::endpoints::{Origin, Rank};
use crate::member::punch::{Addresses, Punch};

impl Swarm {
    pub fn status(&self, now: Instant) -> Vec<PeerStatus> {
        self.nodes
            .values()
            .map(|node| self.status_of(node, now))
            .collect()
    }

    fn status_of(&self, node: &Node, now: Instant) -> PeerStatus {
        let mut status = node.peer.status();
        let mut contact = node.member.contact();
        let demand = node.peer.paths().demand;
        let path = status.path.insert(PathStatus::default());
        path.key_age = contact
            .sessions
            .current()
            .map(|session| now - session.created);
        let current = node.peer.current();
        let Some((current, hop)) =
            current.and_then(|current| Some((current, self.hop(current.route)?)))
        else {
            if demand.is_needed(now) || demand.needs_link(now) {
                path.kind = PathKind::Unreachable;
            }
            return status;
        };
        status.endpoint = Some(hop.endpoint.address());
        path.relay = current.route.relay();
        if hop.endpoint.is_tcp() {
            let was_accepted = node.peer.paths().origin(current.route) == Origin::Learned;
            path.kind = PathKind::Tcp;
            path.why_not_direct = Some(if was_accepted {
                NotDirect::PeerUdpBlocked
            } else {
                NotDirect::UdpBlocked
            });
            return status;
        }
        path.mtu = contact
            .mtu(current.route)
            .measured()
            .map(|size| size + hop.endpoint.headers());
        path.kind = match current.rank {
            Rank::Lan => PathKind::Lan,
            Rank::Direct => PathKind::Direct,
            _ => PathKind::Relayed,
        };
        path.why_not_direct = match current.rank {
            Rank::Lan | Rank::Direct => None,
            Rank::Tcp | Rank::RelayedOverTcp => Some(NotDirect::PeerUdpBlocked),
            _ if node.peer.paths().has_poor_path(now) => Some(NotDirect::PoorPath),
            _ if contact.punch.has_failed(now) => Some(obstacle(
                &self.own.position.load().addresses,
                &contact.punch,
            )),
            _ if demand.is_busy(now) => Some(NotDirect::Searching),
            _ => Some(NotDirect::LittleTraffic),
        };
        status
    }
}

/// The likely reason why hole punching has failed.
fn obstacle(ours: &Addresses, Punch { theirs, .. }: &Punch) -> NotDirect {
    let share_family = ours
        .all()
        .any(|own| theirs.all().any(|other| own.is_ipv4() == other.is_ipv4()));
    let share_nat = ours
        .reflexive
        .iter()
        .any(|own| theirs.reflexive.iter().any(|other| own.ip() == other.ip()));
    if !share_family {
        NotDirect::NoCommonFamily
    } else if share_nat {
        NotDirect::NoHairpin
    } else if ours.changes_ports() {
        NotDirect::SymmetricNat
    } else if theirs.changes_ports() {
        NotDirect::PeerSymmetricNat
    } else {
        NotDirect::NoAnswer
    }
}
