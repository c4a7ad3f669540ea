//! Another host of a mesh or swarm: its keys, its paths, and what has been exchanged with it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;

use crate::config::{Association, KeyKind, PeerStatus};
use crate::counter::Counters;
use crate::endpoints::{Current, Paths};
use crate::esp::{self, Esp, Opened};
use crate::keys::Keys;
use crate::replay::{FAR_AHEAD, Window};
use crate::sys::fresh_random;
use crate::udp::{Outgoing, Udp};

/// Messages between the tunnels themselves. An answer has the number of the ping, and the address from which that came.
/// In format 2, the highest number that its sender has received follows. Others are ignored.
const PING: u8 = 1;
const ANSWER: u8 = 2;
const ADDRESS_LEN: usize = 16 + 2;
/// How far the packets that arrive first in a handover may be out of order.
const REORDERED: u64 = 256;

/// What the daemon says about a peer.
pub struct PeerConfig {
    pub address: Ipv4Addr,
    pub send: Vec<(KeyKind, Association)>,
    /// Each with the position in `send` of the key that answers it.
    pub receive: Vec<(KeyKind, Association, usize)>,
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
    pub keys: Keys,
    pub state: Arc<State>,
}

/// An authentic message from the peer's tunnel.
pub struct Message<'a> {
    pub bytes: &'a [u8],
    pub number: u64,
    /// Position of the key that answers it.
    pub key: usize,
    pub from: SocketAddr,
    /// `from` is the address of another host.
    pub is_relayed: bool,
}

/// What to do after a message.
pub enum Next {
    Nothing,
    Poll,
    /// Packets that wait for the peer may be able to leave.
    SendWaiting,
}

/// What is known of a peer and stays the same when its keys change.
pub struct State {
    /// The numbers of the first and of the next packet to it.
    first: u64,
    pub next: AtomicU64,
    /// The number of its last ping, which comes once for each key.
    last_ping: AtomicU64,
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
    /// The window began with a packet that was not known to be fresh. See [`Peer::accept`].
    is_provisional: bool,
    /// The number of the first answer to a ping.
    first_answer: Option<u64>,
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
                last_ping: AtomicU64::default(),
                received: Mutex::default(),
                paths: Mutex::default(),
                seen_at: Mutex::default(),
                sent_bytes: AtomicU64::default(),
                dropped: Default::default(),
            })
        };
        let peer = Self {
            address: config.address,
            keys: Keys::new(&config.send, former.map(|former| &former.keys))?,
            state: former.map_or_else(new, |former| former.state.clone()),
        };
        peer.paths().configure(config.endpoints.iter().copied());
        if former.is_some_and(|former| peer.keys.has_more_than(&former.keys)) {
            peer.paths().check_current();
        }
        Ok(peer)
    }

    /// Takes the number for the next packet. Returns `None` if it must not be used yet.
    pub fn next_number(&self, counters: &Counters) -> Option<u64> {
        let number = self.state.next.fetch_add(1, Ordering::Relaxed);
        counters.may_use(number).then_some(number)
    }

    /// Notes an authentic packet. Returns whether it is new; otherwise only messages between
    /// tunnels may be used.
    ///
    /// No packet is known to be new until the peer has answered a ping. In a handover, the first
    /// packet counts as new, too: the former process has just stopped in the middle of them.
    pub fn accept(&self, number: u64, opened: &Opened, now: Instant, in_handover: bool) -> bool {
        let mut received = lock(&self.state.received);
        if in_handover && received.window.is_none() {
            received.window = Some(Window::after(number.saturating_sub(REORDERED)));
            received.is_provisional = true;
        }
        let window = received.window.as_mut();
        let window = window.filter(|window| window.is_new(number));
        let is_new = window.map(|window| window.insert(number)).is_some();
        received.heard = Some(now);
        received.packets += 1;
        received.bytes += opened.data.len() as u64;
        is_new
    }

    /// Refuses from now on what the peer has sent before its first answer.
    pub fn end_handover(&self) {
        let received = &mut *lock(&self.state.received);
        if std::mem::take(&mut received.is_provisional) {
            match (&mut received.window, received.first_answer) {
                (Some(window), Some(answer)) => window.refuse_up_to(answer),
                (window, _) => *window = None,
            }
        }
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

    /// The address and the key for a packet, if the peer can be reached.
    pub fn route(&self, is_control: bool) -> Option<(SocketAddr, &Esp)> {
        Some((self.current()?.address, self.keys.chosen(is_control)?))
    }

    /// Pings the addresses that are due, under all keys.
    pub fn poll(&self, relays: &[SocketAddr], counters: &Counters, socket: &Udp) {
        let now = Instant::now();
        self.keys.choose(now);
        let due = self.paths().poll(now, relays);
        if due.is_empty() {
            return;
        }
        let mut out = Outgoing::new();
        for address in due {
            if let Some(number) = self.next_number(counters) {
                self.paths().pinged(now, address, number);
                for key in self.keys.all() {
                    send_message(key, &[PING], number, address, (&mut out, socket));
                }
            }
        }
        out.flush(socket);
    }

    pub fn handle_message(
        &self,
        message: &Message,
        counters: &Counters,
        reply: (&mut Outgoing, &Udp),
    ) -> Next {
        let next = match message.bytes {
            [PING] => self.handle_ping(message, counters, reply),
            [ANSWER, answer @ ..] => self.handle_answer(message, answer),
            _ => None,
        };
        next.unwrap_or(Next::Nothing)
    }

    fn handle_ping(
        &self,
        ping: &Message,
        counters: &Counters,
        reply: (&mut Outgoing, &Udp),
    ) -> Option<Next> {
        let key = self.keys.get(ping.key)?;
        let mut answer = vec![ANSWER];
        answer.extend(ping.number.to_be_bytes());
        answer.extend(ipv6(ping.from.ip()).octets());
        answer.extend(ping.from.port().to_be_bytes());
        if key.kind() != KeyKind::Shared {
            let received = lock(&self.state.received);
            let highest = received.window.as_ref().map_or(0, Window::highest);
            answer.extend(highest.to_be_bytes());
        }
        send_message(key, &answer, self.next_number(counters)?, ping.from, reply);
        let is_first_copy =
            self.state.last_ping.swap(ping.number, Ordering::Relaxed) != ping.number;
        // The peer has only now got this key: an earlier ping under it was in vain.
        let has_new_key = self.keys.handle_ping(ping.key);
        let mut paths = self.paths();
        if has_new_key {
            paths.check_current();
        }
        let has_new_path = is_first_copy && paths.handle_ping(ping.from, ping.is_relayed);
        (has_new_key || has_new_path).then_some(Next::Poll)
    }

    fn handle_answer(&self, message: &Message, answer: &[u8]) -> Option<Next> {
        let (ping, rest) = answer.split_first_chunk()?;
        let (seen_at, rest) = rest.split_first_chunk::<ADDRESS_LEN>()?;
        let (ping, now, state) = (u64::from_be_bytes(*ping), Instant::now(), &self.state);
        let next = state.next.load(Ordering::Relaxed);
        // It was recorded before this process started.
        if !(state.first..next).contains(&ping) {
            return None;
        }
        let was_reached = [true, false].map(|is_control| self.route(is_control).is_some());
        self.keys.handle_answer(now, message.key, ping);
        // Nobody else can have answered, and nobody before the ping was sent.
        if self.paths().handle_answer(now, ping) {
            let mut received = lock(&state.received);
            let window = received.window.as_ref();
            if window.is_none_or(|window| window.is_far_ahead_of(message.number)) {
                received.window = Some(Window::after(message.number));
            }
            received.first_answer.get_or_insert(message.number);
            // Through another host, the peer sees that host's address.
            if !message.is_relayed {
                *lock(&state.seen_at) = read_address(seen_at);
            }
        }
        // This host was restored from a snapshot, and the peer takes its packets for replays. If
        // the gap is wider, the peer starts a new window instead.
        if let Some(highest) = rest.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
            && (next..=next + FAR_AHEAD).contains(&highest)
        {
            state.next.fetch_max(highest + 1, Ordering::Relaxed);
        }
        (was_reached != [true; 2]).then_some(Next::SendWaiting)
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
            key: self.keys.status(Instant::now()),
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

fn send_message(
    key: &Esp,
    message: &[u8],
    number: u64,
    to: SocketAddr,
    (out, socket): (&mut Outgoing, &Udp),
) {
    out.push(socket, to, Esp::sealed_len(message.len()), |packet| {
        key.seal_salted((number, fresh_random()?), message, esp::NONE, packet)
    });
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
