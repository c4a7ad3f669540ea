//! The daemon's part of the policy filter's conntrack (`bpf/policy_connections.h`): adds the
//! connections that are older than a filter, and removes those that have ended unseen.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use super::service_maps::{sixteen_bytes, word, words};
use super::sys::{self, Map};
use crate::sock_diag::{Ends, OpenConnections, Role, TCP};

pub(super) const IDLE: Duration = Duration::from_secs(180);
const NEVER: u64 = u64::MAX;
pub(super) const HOST_QUOTA: u64 = 1 << 19;
pub(super) const ENDPOINT_QUOTA: u64 = 1 << 17;
const RESERVED: u64 = 128;
/// The key of all endpoints together in the map `usage`.
pub(super) const HOST: u64 = 0;

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// An open TCP connection without a packet for this long may have lost its socket.
const SILENT: Duration = Duration::from_secs(30);

pub struct Connections {
    endpoints: Map,
    tracked: Map,
    pub(super) usage: Map,
    swept: Duration,
    /// The endpoint that the last sweep returned. The crowded ones take turns.
    last_crowded: u64,
}

impl Connections {
    pub fn new(maps: &BTreeMap<String, Map>) -> io::Result<Self> {
        let map = |name: &str| maps.get(name).ok_or(io::ErrorKind::NotFound)?.try_clone();
        Ok(Self {
            endpoints: map("endpoints")?,
            tracked: map("tracked")?,
            usage: map("usage")?,
            swept: sys::now(),
            last_crowded: 0,
        })
    }

    /// Whether the connections of this endpoint have been adopted.
    pub fn is_adopted(&self, endpoint: u64) -> io::Result<bool> {
        Ok(self.usage.get(&words([endpoint]))?.is_some())
    }

    /// Returns the number of an endpoint's entries, or of the [`HOST`]'s.
    pub(super) fn count(&self, endpoint: u64) -> io::Result<u64> {
        let value = self.usage.get(&words([endpoint]))?;
        let count = value.and_then(|value| word(&value, 0)).unwrap_or_default();
        Ok(count.cast_signed().max(0).cast_unsigned())
    }

    /// Adds connections whose beginning the filter has not seen. It judges each by its next packet.
    /// Returns how many had no room.
    pub fn adopt(&self, endpoint: u64, open: &OpenConnections) -> io::Result<usize> {
        let now = sys::now();
        let mut own = self.count(endpoint)?;
        let mut all = self.count(HOST)?;
        let mut left_out = 0;
        for (ends, role) in open {
            let key = tuple(endpoint, ends);
            let new = connection(ends, *role, now);
            if let Some(old) = self.tracked.get(&key)? {
                // The filter may have seen only a part of the handshake.
                if expires(&new) == NEVER && expires(&old) != NEVER {
                    self.tracked.set(&key, &new)?;
                }
                continue;
            }
            let has_room = own < RESERVED || (own < ENDPOINT_QUOTA && all < HOST_QUOTA / 4 * 3);
            if has_room && self.tracked.set(&key, &new).is_ok() {
                own += 1;
                all += 1;
            } else {
                left_out += 1;
            }
        }
        self.usage.set(&words([endpoint]), &words([own]))?;
        self.usage.set(&words([HOST]), &words([all]))?;
        Ok(left_out)
    }

    /// Every ten seconds, removes the entries that have expired or whose endpoint is gone, and
    /// corrects the counts. Returns an endpoint with so many that [`Self::retain`] is worth its cost.
    pub fn sweep(&mut self, now: Duration) -> io::Result<Option<u64>> {
        if now < self.swept + SWEEP_INTERVAL {
            return Ok(None);
        }
        self.swept = now;
        let mut present = BTreeSet::new();
        self.endpoints
            .for_each(|_, value| present.extend(word(value, 0)))?;
        self.remove(|key, value| {
            !present.contains(&endpoint_of(key)) || expires(value) < nanos(now)
        })?;

        let mut counts = BTreeMap::<u64, u64>::new();
        let mut silent = BTreeMap::<u64, u64>::new();
        self.tracked.for_each(|key, value| {
            *counts.entry(endpoint_of(key)).or_default() += 1;
            if is_silent(value, now) {
                *silent.entry(endpoint_of(key)).or_default() += 1;
            }
        })?;
        let all = counts.values().sum();
        for key in self.usage.keys()? {
            let endpoint = endpoint_of(&key);
            if endpoint == HOST {
                self.usage.set(&key, &words([all]))?;
            } else if present.contains(&endpoint) {
                let own = counts.get(&endpoint).copied().unwrap_or_default();
                self.usage.set(&key, &words([own]))?;
            } else {
                self.usage.remove(&key)?;
            }
        }
        counts.retain(|endpoint, own| {
            is_crowded(*own, all)
                && silent
                    .get(endpoint)
                    .is_some_and(|silent| *silent > *own / 4)
        });
        let next = counts
            .into_keys()
            .min_by_key(|endpoint| (*endpoint <= self.last_crowded, *endpoint));
        self.last_crowded = next.unwrap_or_default();
        Ok(next)
    }

    /// Removes an endpoint's silent TCP connections that are not open any more. A socket that times
    /// out sends neither FIN nor RST.
    pub fn retain(&self, endpoint: u64, open: &OpenConnections, now: Duration) -> io::Result<()> {
        let open: BTreeSet<_> = open.keys().map(|ends| tuple(endpoint, ends)).collect();
        self.remove(|key, value| {
            endpoint_of(key) == endpoint && is_silent(value, now) && !open.contains(key)
        })
    }

    fn remove(&self, has_ended: impl Fn(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let mut result = Ok(());
        self.tracked.for_each(|key, value| {
            // A new connection may have taken the entry since its batch was read.
            if result.is_ok()
                && has_ended(key, value)
                && matches!(self.tracked.get(key), Ok(Some(current)) if current == value)
            {
                result = self.tracked.remove(key);
            }
        })?;
        result
    }
}

/// Whether an endpoint has many entries, by its own count and the host's.
fn is_crowded(own: u64, all: u64) -> bool {
    own >= RESERVED && (own >= ENDPOINT_QUOTA / 4 || all >= HOST_QUOTA / 4)
}

fn is_silent(connection: &[u8], now: Duration) -> bool {
    expires(connection) == NEVER && last_packet(connection) < nanos(now.saturating_sub(SILENT))
}

fn nanos(time: Duration) -> u64 {
    time.as_nanos() as u64
}

fn endpoint_of(key: &[u8]) -> u64 {
    word(key, 0).unwrap_or_default()
}

fn expires(connection: &[u8]) -> u64 {
    word(connection, 0).unwrap_or(NEVER)
}

pub(super) fn last_packet(connection: &[u8]) -> u64 {
    word(connection, 1)
        .max(word(connection, 2))
        .unwrap_or(NEVER)
}

/// Packs `struct tuple`.
pub(super) fn tuple(endpoint: u64, ends: &Ends) -> Vec<u8> {
    let mut own = [0; 4];
    if ends.protocol == TCP {
        for (index, byte) in sixteen_bytes(ends.own.ip()).into_iter().enumerate() {
            own[index % 4] ^= byte;
        }
    }
    let fields = [
        &words([endpoint])[..],
        &sixteen_bytes(ends.peer.ip()),
        &own,
        &ends.own.port().to_be_bytes(),
        &ends.peer.port().to_be_bytes(),
        &[ends.protocol],
        &[0; 7],
    ];
    fields.concat()
}

/// Packs `struct connection`. It has never been checked, and until then no rule allows it.
pub(super) fn connection(ends: &Ends, role: Role, now: Duration) -> Vec<u8> {
    const NO_RULE: u8 = 1;
    let is_open = ends.protocol == TCP && role.is_answered;
    let expires = if is_open { NEVER } else { nanos(now + IDLE) };
    let server = if role.is_server { ends.own } else { ends.peer };
    let opener = u8::from(!role.is_server);
    let is_uncounted = 1;
    let fields = [
        &words([expires, 0, 0, 0])[..],
        &server.port().to_be_bytes(),
        &[opener, NO_RULE, 0, 0, 0, 0],
        &[u8::from(role.is_answered), is_uncounted],
        &[0; 30],
    ];
    fields.concat()
}
