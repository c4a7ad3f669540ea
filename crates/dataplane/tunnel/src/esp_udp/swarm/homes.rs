//! Home relays: the few to which a node keeps a link at all times, so that others can reach it.
//!
//! All nodes take the first relays that answer, in the same order. So two nodes usually have the
//! same ones without telling each other.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::{Node, Position, Swarm};
use crate::endpoints::Rank;
use crate::local::is_underlay;
use crate::member::message::{Message, Probe};
use crate::member::punch::{Addresses, Distance};
use crate::relays;
use crate::wire::Io;

const HOMES: usize = 3;
/// So many relays that do not answer are tried all the time, and the others in turn.
const MAX_SILENT: usize = 6;

impl Swarm {
    /// Keeps up the links to the home relays, and returns those that answer.
    fn choose_homes(&self, now: Instant) -> Vec<&Node> {
        let in_turn = relays::in_turn(&self.relays, 1, self.uptime(now)).next();
        let mut homes = Vec::new();
        let mut silent = 0;
        let mut awaited = 0;
        let relays = self.relays.iter().filter_map(|relay| self.nodes.get(relay));
        for node in relays.filter(|node| node.is_open) {
            if homes.len() + awaited == HOMES {
                break;
            }
            if node.peer.paths().has_responsive_link(now) {
                homes.push(node);
            } else if silent < MAX_SILENT {
                silent += 1;
                awaited += usize::from(!node.peer.paths().is_link_overdue(now));
            } else if in_turn != Some(&node.peer.address) {
                continue;
            }
            node.want_link(now);
        }
        if homes.is_empty() {
            // In a mesh, hosts behind NAT relay too. One at another site shows this host its outer address.
            let relays = self.relays.iter().filter_map(|relay| self.nodes.get(relay));
            let linked = relays.filter(|node| {
                let paths = node.peer.paths();
                !node.is_open
                    && paths.has_responsive_link(now)
                    && paths.link().is_some_and(|link| link.rank == Rank::Direct)
            });
            homes.extend(linked.take(HOMES));
        }
        homes.sort_by_cached_key(|node| {
            node.peer
                .paths()
                .link()
                .map(|link| (link.rank, link.round_trip))
        });
        homes
    }

    pub(super) fn update_position(&self, io: &Io) {
        let homes = self.choose_homes(io.now);
        let local = self.own.local.load();
        let mut reflexive = Vec::new();
        let mut ttls = Vec::new();
        for node in &homes {
            let mut reflections = node.peer.paths().reflections(io.now);
            reflections.retain(|(_, seen)| is_underlay(seen.ip()) && !local.has(seen.ip()));
            reflexive.extend(reflections.iter().map(|(_, seen)| *seen));
            if let Some((relay, seen)) = reflections.iter().find(|(relay, _)| relay.is_ipv4()) {
                ttls.extend(self.measure_distance(node, *relay, *seen, io));
            }
        }
        reflexive.sort();
        reflexive.dedup();
        reflexive.truncate(Addresses::MOST);
        let own = local.addresses.iter().take(Addresses::MOST);
        let addresses = Addresses {
            local: own.map(|own| (own.addr(), self.port).into()).collect(),
            reflexive,
        };
        let former = self.own.position.load();
        let has_moved = addresses
            .all()
            .any(|new| former.addresses.all().all(|old| old != new));
        if has_moved {
            homes.iter().for_each(|node| node.peer.paths().check());
        }
        let nearest = homes.first().and_then(|node| node.peer.paths().link());
        self.own.position.store(Arc::new(Position {
            homes: homes.iter().map(|node| node.peer.address).collect(),
            addresses,
            round_trip: nearest.map_or_default(|link| link.round_trip),
            moves: former.moves.wrapping_add(has_moved.into()),
            opening_ttl: ttls.into_iter().min(),
        }));
    }

    /// Returns the TTL that passes the NATs on the way to a relay, once it is known.
    fn measure_distance(
        &self,
        node: &Node,
        relay: SocketAddr,
        seen: SocketAddr,
        io: &Io,
    ) -> Option<u8> {
        let distance = &mut node.member.contact().distance;
        if distance.poll(io.now, seen) {
            for ttl in Distance::PROBES {
                self.send_with_ttl(
                    node,
                    &Message::Probe(Probe::Ttl(ttl)).encode(),
                    relay,
                    ttl,
                    io,
                );
            }
        }
        distance.opening_ttl()
    }
}
