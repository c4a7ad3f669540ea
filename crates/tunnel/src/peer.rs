//! Another host of a mesh: its keys, its paths, and what has been exchanged with it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;

use crate::config::{Association, PeerStatus};
use crate::counter::Counters;
use crate::esp::{self, Esp, Opened};
use crate::paths::{Current, Paths};
use crate::replay::Window;
use crate::udp::{Outgoing, Udp};

/// Messages between the tunnels themselves. An answer has the number of the ping, and the address from which that came.
const PING: u8 = 1;
const ANSWER: u8 = 2;
const ANSWER_LEN: usize = 1 + 8 + 16 + 2;

/// What the daemon says about a peer.
pub struct PeerConfig {
    pub address: Ipv4Addr,
    pub send: Association,
    pub receive: Vec<Association>,
    pub endpoints: Vec<SocketAddr>,
}

/// Why a packet to or from a peer was dropped.
#[derive(Clone, Copy, Debug)]
pub enum Reason {
    /// The peer does not answer.
    Unreachable,
    /// This host does not have the key.
    UnknownKey,
    /// It was changed on its way, or somebody else made it.
    Forged,
    /// It was received before, or is much older than others.
    Repeated,
}

/// [`Reason`]s for users, in the same order.
const REASONS: [&str; 4] = ["unreachable", "unknown key", "forged", "repeated"];

pub struct Peer {
    pub address: Ipv4Addr,
    pub sealer: Esp,
    pub state: Arc<State>,
}

/// What is known of a peer and stays the same when its keys change.
pub struct State {
    /// The numbers of the first and of the next packet to it.
    first: u64,
    next: AtomicU64,
    received: Mutex<Received>,
    paths: Mutex<Paths>,
    seen_at: Mutex<Option<SocketAddr>>,
    sent_bytes: AtomicU64,
    /// By [`Reason`].
    dropped: [AtomicU64; REASONS.len()],
}

#[derive(Default)]
struct Received {
    /// The last packets; `None` until one of them is known to be fresh. A sender's numbers go up, whichever key they are for.
    window: Option<Window>,
    heard: Option<Instant>,
    packets: u64,
    bytes: u64,
}

impl Peer {
    /// `former` is the same peer before a change of the configuration.
    pub fn new(config: &PeerConfig, former: Option<&Self>, counters: &Counters) -> Result<Self> {
        let new = || {
            let first = counters.now();
            Arc::new(State {
                first,
                next: first.into(),
                received: Mutex::default(),
                paths: Mutex::default(),
                seen_at: Mutex::default(),
                sent_bytes: AtomicU64::default(),
                dropped: Default::default(),
            })
        };
        let peer = Self {
            address: config.address,
            sealer: Esp::new(&config.send)?,
            state: former.map_or_else(new, |former| former.state.clone()),
        };
        peer.paths().configure(config.endpoints.iter().copied());
        Ok(peer)
    }

    /// Takes the number for the next packet. Returns `None` if it must not be used yet.
    pub fn next_number(&self, counters: &Counters) -> Option<u64> {
        let number = self.state.next.fetch_add(1, Ordering::Relaxed);
        counters.may_use(number).then_some(number)
    }

    /// Decrypts a packet in place. Returns `None` if it is not authentic. The flag says whether it is certain that it has not been
    /// received before; otherwise only messages between tunnels may be used.
    pub fn open(&self, opener: &Esp, packet: &mut [u8], now: Instant) -> Option<(Opened, bool)> {
        let number = esp::number(packet)?;
        let mut received = lock(&self.state.received);
        let window = received.window.as_ref();
        let is_new = window.is_some_and(|window| window.is_new(number));
        let opened = opener.open(packet)?;
        if let Some(window) = received.window.as_mut().filter(|_| is_new) {
            window.insert(number);
        }
        received.heard = Some(now);
        received.packets += 1;
        received.bytes += opened.data.len() as u64;
        Some((opened, is_new))
    }

    /// Counts a packet that was dropped.
    pub fn count_dropped(&self, reason: Reason) {
        add(&self.state.dropped[reason as usize], 1);
    }

    pub fn count_sent(&self, bytes: usize) {
        add(&self.state.sent_bytes, bytes);
    }

    pub fn paths(&self) -> MutexGuard<'_, Paths> {
        lock(&self.state.paths)
    }

    pub fn current(&self) -> Option<Current> {
        self.paths().current()
    }

    /// Pings the addresses that are due.
    pub fn poll(&self, relays: &[SocketAddr], counters: &Counters, socket: &Udp) {
        let now = Instant::now();
        let due = self.paths().poll(now, relays);
        let mut out = Outgoing::new();
        for address in due {
            if let Some(number) = self.next_number(counters) {
                self.paths().pinged(now, address, number);
                self.send_message(&[PING], number, address, &mut out, socket);
            }
        }
        out.flush(socket);
    }

    /// Handles a message from the peer's tunnel. Returns whether [`Self::poll`] should be called at once.
    pub fn handle_message(
        &self,
        message: &[u8],
        number: u64,
        (from, is_relay): (SocketAddr, bool),
        counters: &Counters,
        (out, socket): (&mut Outgoing, &Udp),
    ) -> bool {
        match message {
            [PING] => {
                let mut answer = [ANSWER; ANSWER_LEN];
                answer[1..9].copy_from_slice(&number.to_be_bytes());
                answer[9..25].copy_from_slice(&ipv6(from.ip()).octets());
                answer[25..].copy_from_slice(&from.port().to_be_bytes());
                if let Some(own) = self.next_number(counters) {
                    self.send_message(&answer, own, from, out, socket);
                }
                self.paths().handle_ping(from, is_relay)
            }
            [ANSWER, answer @ ..] => {
                let Some((answered, seen_at)) = answer.split_first_chunk() else {
                    return false;
                };
                // Nobody else can have answered, and nobody before the ping was sent.
                let answered = u64::from_be_bytes(*answered);
                if self.paths().handle_answer(Instant::now(), answered) {
                    let window = &mut lock(&self.state.received).window;
                    if { window.as_ref() }.is_none_or(|window| window.is_far_ahead_of(number)) {
                        *window = Some(Window::after(number));
                    }
                    // Through another host, the peer sees that host's address.
                    if !is_relay {
                        *lock(&self.state.seen_at) = read_address(seen_at);
                    }
                }
                false
            }
            _ => false,
        }
    }

    fn send_message(
        &self,
        message: &[u8],
        number: u64,
        to: SocketAddr,
        out: &mut Outgoing,
        socket: &Udp,
    ) {
        out.push(socket, to, Esp::sealed_len(message.len()), |packet| {
            self.sealer.seal(number, message, esp::NONE, packet)
        });
    }

    pub fn status(&self) -> PeerStatus {
        let current = self.current();
        let state = &self.state;
        let received = lock(&state.received);
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let dropped = REASONS.iter().zip(&state.dropped);
        let dropped = dropped.map(|(reason, count)| (reason.to_string(), load(count)));
        PeerStatus {
            address: self.address,
            endpoint: current.map(|current| current.address),
            relayed: current.is_some_and(|current| current.relayed),
            seen_at: *lock(&state.seen_at),
            last_heard: received.heard.map(|at| at.elapsed()),
            round_trip: current.map(|current| current.round_trip),
            sent_packets: load(&state.next) - state.first,
            sent_bytes: load(&state.sent_bytes),
            received_packets: received.packets,
            received_bytes: received.bytes,
            dropped: dropped.filter(|(_, count)| *count > 0).collect(),
        }
    }
}

fn add(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Ordering::Relaxed);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

fn read_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (address, port) = bytes.split_first_chunk::<16>()?;
    let port = u16::from_be_bytes(port.try_into().ok()?);
    Some((IpAddr::from(*address).to_canonical(), port).into())
}
