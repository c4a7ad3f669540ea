//! The protocol of encrypted overlay networks: the keys come from the swarm's, and all hosts reach each other directly.
//!
//! Pings prove a path, and the first answer opens the replay window.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};

use super::outcome::Outcome;
use crate::config::{self, KeyKind, KeyStatus, Status};
use crate::counter::Counters;
use crate::esp::{self, Esp, Opened};
use crate::member::message::{ADDRESS_LEN, read_address, write_address};
use crate::peer::{Peer, Reason};
use crate::wire::{Endpoint, Io, Outgoing};

/// Messages between the tunnels themselves. An answer has the number of the ping, and the address from which that came. Other
/// messages are ignored.
const PING: u8 = 1;
const ANSWER: u8 = 2;

pub struct Overlay {
    hosts: HashMap<Ipv4Addr, Arc<Host>>,
    /// The keys of packets to this host, by SPI. Two keys can have the same one by chance.
    openers: HashMap<u32, Vec<Opener>>,
    /// The tag of the key that encrypts.
    tag: u32,
    /// Since when that key encrypts.
    since: Instant,
    counters: Arc<Counters>,
}

/// Another host, and the key of packets to it.
struct Host {
    peer: Arc<Peer>,
    sealer: Esp,
}

struct Opener {
    sender: Arc<Host>,
    key: Esp,
}

impl Overlay {
    /// A host keeps its paths and its replay window from the `former` configuration.
    pub fn new(
        config: &config::Overlay,
        counters: Arc<Counters>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let own = config.address;
        let primary = config.keys.first().context("there is no key")?;
        let mut hosts = HashMap::new();
        let mut openers = HashMap::<u32, Vec<Opener>>::new();
        for &address in config.hosts.iter().filter(|host| **host != own) {
            let peer = match former.and_then(|former| former.hosts.get(&address)) {
                Some(known) => known.peer.clone(),
                None => Arc::new(Peer::new(address, &counters)),
            };
            peer.paths()
                .configure([SocketAddr::from((address, config.port))]);
            let sealer = Esp::new(&primary.association(own, address))?;
            let host = Arc::new(Host { peer, sealer });
            for key in &config.keys {
                let association = key.association(address, own);
                openers.entry(association.spi).or_default().push(Opener {
                    sender: host.clone(),
                    key: Esp::new(&association)?,
                });
            }
            hosts.insert(address, host);
        }
        let same_key = former.filter(|former| former.tag == primary.tag);
        Ok(Self {
            hosts,
            openers,
            tag: primary.tag,
            since: same_key.map_or_else(Instant::now, |former| former.since),
            counters,
        })
    }

    pub fn peers(&self) -> HashMap<Ipv4Addr, Arc<Peer>> {
        self.hosts
            .iter()
            .map(|(address, host)| (*address, host.peer.clone()))
            .collect()
    }

    /// Returns a host with its endpoint and the key of packets to it, if it can be reached.
    pub fn way(&self, to: Ipv4Addr) -> Option<(&Peer, Endpoint, &Esp)> {
        let host = self.hosts.get(&to)?;
        let endpoint = host.peer.current()?.route.endpoint()?;
        Some((&host.peer, endpoint, &host.sealer))
    }

    /// Decrypts a packet in place, and returns its sender.
    pub fn receive(
        &self,
        packet: &mut [u8],
        from: SocketAddr,
        io: &mut Io,
    ) -> Option<(Ipv4Addr, Outcome)> {
        let (host, number, opened) = self.open(packet, from)?;
        let peer = &host.peer;
        let is_new = peer.accept(number, &opened, io.now);
        let mut outcome = Outcome::default();
        if opened.next_header == esp::NONE {
            match &packet[opened.data] {
                [PING] => self.handle_ping(host, number, from, io),
                [ANSWER, answer @ ..] => outcome.opens_way = handle_answer(peer, number, answer),
                _ => {}
            }
        } else if is_new {
            let is_due = peer.paths().handle_data(io.now, from);
            if is_due {
                self.ping(host, io);
            }
            outcome.data = Some(opened);
        } else {
            peer.count_dropped(Reason::Repeated);
        }
        Some((peer.address, outcome))
    }

    /// Returns the sender, the number and the contents of an authentic packet. Counts any other packet as dropped.
    fn open(&self, packet: &mut [u8], from: SocketAddr) -> Option<(&Host, u64, Opened)> {
        let spi = u32::from_be_bytes(*packet.first_chunk()?);
        let Some(openers) = self.openers.get(&spi) else {
            if let IpAddr::V4(address) = from.ip()
                && let Some(host) = self.hosts.get(&address)
            {
                host.peer.count_dropped(Reason::UnknownKey);
            }
            return None;
        };
        let (last, others) = openers.split_last()?;
        let Some((KeyKind::Shared, number)) = esp::kind_and_number(packet) else {
            last.sender.peer.count_dropped(Reason::UnknownKey);
            return None;
        };
        for opener in others {
            // A wrong key destroys the packet.
            let mut copy = packet.to_vec();
            if let Some(opened) = opener.key.open(&mut copy) {
                packet.copy_from_slice(&copy);
                return Some((&opener.sender, number, opened));
            }
        }
        let Some(opened) = last.key.open(packet) else {
            last.sender.peer.count_dropped(Reason::Forged);
            return None;
        };
        Some((&last.sender, number, opened))
    }

    fn handle_ping(&self, host: &Host, number: u64, from: SocketAddr, io: &mut Io) {
        let Some(own_number) = host.peer.next_number(&self.counters) else {
            return;
        };
        let mut answer = vec![ANSWER];
        answer.extend(number.to_be_bytes());
        answer.extend(write_address(from));
        host.send(&answer, own_number, from, io);
        let is_due = host.peer.paths().handle_ping(from);
        if is_due {
            self.ping(host, io);
        }
    }

    pub fn poll(&self, io: &Io) {
        for host in self.hosts.values() {
            self.ping(host, io);
        }
    }

    /// Pings the addresses of a host that are due.
    fn ping(&self, host: &Host, io: &Io) {
        let now = Instant::now();
        let due = host.peer.paths().poll(now);
        if due.is_empty() {
            return;
        }
        // They overtake an answer in `io`. So the peer's answer comes before its waiting packets.
        let mut out = Outgoing::new();
        let io = &mut Io::new(now, &mut out, io.wire);
        for address in due {
            if let Some(number) = host.peer.next_number(&self.counters) {
                host.peer.paths().pinged(now, address, number);
                host.send(&[PING], number, address, io);
            }
        }
        io.flush();
    }

    pub fn status(&self) -> Status {
        let mut peers = Vec::from_iter(self.hosts.values().map(|host| host.peer.status()));
        peers.sort_by_key(|peer| peer.address);
        let key = KeyStatus {
            tag: self.tag,
            age: self.since.elapsed(),
        };
        Status {
            key: Some(key),
            peers,
            tcp_error: None,
        }
    }
}

impl Host {
    fn send(&self, message: &[u8], number: u64, to: SocketAddr, io: &mut Io) {
        io.push(to.into(), Esp::sealed_len(message.len()), |packet| {
            self.sealer.seal(number, message, esp::NONE, packet)
        });
    }
}

/// Handles the answer to a ping, in the packet with this number. Returns whether it has made the peer reachable.
fn handle_answer(peer: &Peer, number: u64, answer: &[u8]) -> bool {
    let Some((ping, rest)) = answer.split_first_chunk() else {
        return false;
    };
    let Some(seen_at) = rest.first_chunk::<ADDRESS_LEN>() else {
        return false;
    };
    let was_reached = peer.current().is_some();
    let ping = u64::from_be_bytes(*ping);
    if !peer.paths().handle_answer(Instant::now(), ping) {
        return false;
    }
    // Nobody else can have answered, and nobody before the ping was sent.
    peer.rewind_window(number);
    peer.begin_window(number);
    peer.set_seen_at(read_address(*seen_at));
    !was_reached
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SwarmKey;

    #[test]
    fn packets_of_two_hosts_with_the_same_spi_are_told_apart() {
        let own = Ipv4Addr::new(10, 0, 0, 1);
        let senders = [[10, 0, 103, 141], [10, 0, 209, 107]].map(Ipv4Addr::from);
        let key = SwarmKey {
            tag: 1,
            secret: vec![1; 16],
        };
        let dir = tempfile::tempdir().unwrap();
        let config = config::Overlay {
            address: own,
            counter: dir.path().join("counter"),
            keys: vec![key.clone()],
            hosts: senders.into(),
            port: 4500,
        };
        let counters = Counters::open(&config.counter).unwrap();
        let overlay = Overlay::new(&config, counters.into(), None).unwrap();
        assert_eq!(overlay.openers.len(), 1);
        for sender in senders {
            let mut packet = vec![0; Esp::sealed_len(4)];
            let sealer = Esp::new(&key.association(sender, own)).unwrap();
            sealer.seal(7, b"data", 1, &mut packet).unwrap();
            let (host, _, opened) = overlay.open(&mut packet, (sender, 4500).into()).unwrap();
            assert_eq!(host.peer.address, sender);
            assert_eq!(&packet[opened.data], b"data");
        }
    }
}
