//! Another host of a mesh or swarm: its keys, its paths, and what has been exchanged with it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use anyhow::Result;

use crate::config::{Association, KeyKind, PeerStatus};
use crate::counter::Counters;
use crate::endpoints::{Current, Paths, Route};
use crate::esp::{self, Esp, Opened};
use crate::keys::Keys;
use crate::member::message::{ADDRESS_LEN, read_address, write_address};
use crate::replay::{FAR_AHEAD, Window};
use crate::sys::{fresh_random, lock};
use crate::wire::{Endpoint, Io, Outgoing};

/// Messages between the tunnels themselves. An answer has the number of the ping, and the address from which that came.
/// In format 2, the highest number that its sender has received follows. Others are ignored.
const PING: u8 = 1;
const ANSWER: u8 = 2;
/// How far the packets that arrive first in a handover or a session may be out of order.
pub const REORDERED: u64 = 256;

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
    fragment_id: AtomicU16,
    /// By [`Reason`].
    dropped: [AtomicU64; REASONS.len()],
}

#[derive(Default)]
struct Received {
    /// The last packets; `None` until one of them is known to be fresh. A sender's numbers go up, whichever key they are for.
    window: Option<Box<Window>>,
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
            let first = counters.unused();
            Arc::new(State {
                first,
                next: first.into(),
                last_ping: AtomicU64::default(),
                received: Mutex::default(),
                paths: Mutex::default(),
                seen_at: Mutex::default(),
                sent_bytes: AtomicU64::default(),
                fragment_id: AtomicU16::default(),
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

    /// A node of a swarm. The daemon gives it no keys.
    pub fn lazy(address: Ipv4Addr, counters: &Counters) -> Result<Self> {
        let config = PeerConfig {
            address,
            send: Vec::new(),
            receive: Vec::new(),
            endpoints: Vec::new(),
        };
        let peer = Self::new(&config, None, counters)?;
        *peer.paths() = Paths::lazy();
        Ok(peer)
    }

    pub fn next_fragment_id(&self) -> u16 {
        self.state.fragment_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes the number for the next packet. Returns `None` if it must not be used yet.
    pub fn next_number(&self, counters: &Counters) -> Option<u64> {
        let number = self.state.next.fetch_add(1, Ordering::Relaxed);
        counters.claim(number).then_some(number)
    }

    /// Notes an authentic packet. Returns whether it is new; otherwise only messages between
    /// tunnels may be used.
    ///
    /// No packet is known to be new until the peer has answered a ping. In a handover, the first
    /// packet counts as new, too: the former process has just stopped in the middle of them.
    pub fn accept(&self, number: u64, opened: &Opened, now: Instant, in_handover: bool) -> bool {
        let mut received = lock(&self.state.received);
        if in_handover && received.window.is_none() {
            received.window = Some(Window::after(number.saturating_sub(REORDERED)).into());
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

    /// The highest number received, once a packet was known to be fresh.
    pub fn highest(&self) -> Option<u64> {
        lock(&self.state.received)
            .window
            .as_deref()
            .map(Window::highest)
    }

    /// Begins to accept the numbers after `last`, unless packets are accepted already.
    pub fn begin_window(&self, last: u64) {
        lock(&self.state.received)
            .window
            .get_or_insert_with(|| Window::after(last).into());
    }

    /// Follows a peer whose fresh packet shows that it has started again with lower numbers.
    /// Returns whether it has.
    pub fn rewind_window(&self, fresh: u64) -> bool {
        let mut received = lock(&self.state.received);
        let window = received.window.as_deref_mut();
        let window = window.filter(|window| window.is_far_ahead_of(fresh));
        window
            .map(|window| *window = Window::after(fresh))
            .is_some()
    }

    /// Continues after the highest number that the peer has received. If that is ahead, this host
    /// was restored from a snapshot. If the gap is wider, the peer starts a new window instead.
    pub fn skip_used_numbers(&self, highest: u64) {
        let next = self.state.next.load(Ordering::Relaxed);
        if (next..=next + FAR_AHEAD).contains(&highest) {
            self.state.next.fetch_max(highest + 1, Ordering::Relaxed);
        }
    }

    pub fn set_seen_at(&self, address: SocketAddr) {
        *lock(&self.state.seen_at) = Some(address);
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

    /// The bytes in both directions.
    pub fn bytes(&self) -> u64 {
        self.state.sent_bytes.load(Ordering::Relaxed) + lock(&self.state.received).bytes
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
    pub fn route(&self, is_control: bool) -> Option<(Endpoint, &Esp)> {
        Some((
            self.current()?.route.endpoint()?,
            self.keys.chosen(is_control)?,
        ))
    }

    /// Pings the addresses that are due, under all keys.
    pub fn poll(&self, relays: &[Route], counters: &Counters, io: &Io) {
        let now = Instant::now();
        self.keys.choose(now);
        let due = self.paths().poll(now, relays);
        if due.is_empty() {
            return;
        }
        // They overtake an answer in `io`. So the peer's answer comes before its waiting packets.
        let mut out = Outgoing::new();
        let io = &mut Io::new(now, &mut out, io.wire);
        for address in due {
            if let Some(number) = self.next_number(counters) {
                self.paths().pinged(now, address, number);
                for key in self.keys.all() {
                    send_message(key, &[PING], number, address, io);
                }
            }
        }
        io.flush();
    }

    pub fn handle_message(&self, message: &Message, counters: &Counters, reply: &mut Io) -> Next {
        let next = match message.bytes {
            [PING] => self.handle_ping(message, counters, reply),
            [ANSWER, answer @ ..] => self.handle_answer(message, answer),
            _ => None,
        };
        next.unwrap_or(Next::Nothing)
    }

    fn handle_ping(&self, ping: &Message, counters: &Counters, reply: &mut Io) -> Option<Next> {
        let key = self.keys.get(ping.key)?;
        let mut answer = vec![ANSWER];
        answer.extend(ping.number.to_be_bytes());
        answer.extend(write_address(ping.from));
        if key.kind() != KeyKind::Shared {
            answer.extend(self.highest().unwrap_or(0).to_be_bytes());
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
            self.rewind_window(message.number);
            self.begin_window(message.number);
            lock(&state.received)
                .first_answer
                .get_or_insert(message.number);
            // Through another host, the peer sees that host's address.
            if !message.is_relayed {
                self.set_seen_at(read_address(*seen_at));
            }
        }
        if let Some(highest) = rest.first_chunk() {
            self.skip_used_numbers(u64::from_be_bytes(*highest));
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
            endpoint: current
                .and_then(|current| current.route.endpoint())
                .map(Endpoint::address),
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
            path: None,
        }
    }
}

fn send_message(key: &Esp, message: &[u8], number: u64, to: SocketAddr, io: &mut Io) {
    io.push(to.into(), Esp::sealed_len(message.len()), |packet| {
        key.seal_salted((number, fresh_random()?), message, esp::NONE, packet)
    });
}

fn add(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Ordering::Relaxed);
}
