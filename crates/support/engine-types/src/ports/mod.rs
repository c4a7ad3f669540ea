//! Maps from port names like `80/tcp`, which store ranges of ports compactly.
//!
//! `docker run -p 20000-36199:20000-36199` sends 16,200 entries, twice. Stored one by one they would take megabytes for each
//! container. Here, ports whose values follow the same pattern are one range:
//!
//! ```text
//!   "20000/tcp": [{"HostPort": "20000"}]
//!   "20001/tcp": [{"HostPort": "20001"}]    ─►    20000/tcp, 3 ports, first value [{"HostPort": "20000"}]
//!   "20002/tcp": [{"HostPort": "20002"}]
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Empty;

pub mod as_ranges;

/// A container's ports, and where each is published on the host.
pub type PortMap = Ports<Option<Vec<PortBinding>>>;
/// A container's exposed ports.
pub type PortSet = Ports<Empty>;

/// Where a port is published on the host. An empty `host_port` lets the daemon choose one; `8000-8010` is a range to choose from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortBinding {
    #[serde(rename = "HostIp", deserialize_with = "crate::null_default")]
    pub host_ip: String,
    #[serde(rename = "HostPort", deserialize_with = "crate::null_default")]
    pub host_port: String,
}

impl PortBinding {
    /// Returns the host port if it is a single one, without leading zeros or a sign.
    pub fn exact(&self) -> Option<u16> {
        parse_canonical(&self.host_port)
    }
}

/// Parses a number only if formatting it gives the same text again.
fn parse_canonical(text: &str) -> Option<u16> {
    let is_canonical = !text.starts_with(['0', '+']) || text == "0";
    text.parse().ok().filter(|_| is_canonical)
}

/// A value from which those of the following ports in a range can be computed.
pub trait PortValue: Clone + Default + PartialEq {
    /// Returns the value of the port that is `offset` ports further in the range.
    fn at_offset(&self, offset: u16) -> Option<Self>;
}

impl PortValue for Empty {
    fn at_offset(&self, _offset: u16) -> Option<Self> {
        Some(*self)
    }
}

/// Host ports count up with the container's ports.
impl PortValue for Option<Vec<PortBinding>> {
    fn at_offset(&self, offset: u16) -> Option<Self> {
        let shifted = |binding: &PortBinding| {
            let host_port = match binding.exact() {
                Some(port) => port.checked_add(offset)?.to_string(),
                None => binding.host_port.clone(),
            };
            Some(PortBinding {
                host_ip: binding.host_ip.clone(),
                host_port,
            })
        };
        match self {
            None => Some(None),
            Some(bindings) => bindings
                .iter()
                .map(shifted)
                .collect::<Option<_>>()
                .map(Some),
        }
    }
}

/// A map from port names to values, stored as ranges.
#[derive(Clone, Debug, PartialEq)]
pub struct Ports<V>(BTreeMap<Key, Entry<V>>);

/// The first port of a range: the text behind the number, and the number. A name that does not begin with a number is all text.
type Key = (String, Option<u16>);

#[derive(Clone, Debug, PartialEq)]
struct Entry<V> {
    count: u16,
    /// Value of the first port.
    value: V,
}

/// Successive ports, the values of which follow from the first one's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Range<'a, V> {
    /// Number of the first port. `None` if its name does not begin with a number.
    pub first: Option<u16>,
    /// The name behind the number, such as `/tcp`.
    pub rest: &'a str,
    pub count: u16,
    /// Value of the first port.
    pub value: &'a V,
}

impl<V> Default for Ports<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

fn key(name: &str) -> Key {
    let digits = name.bytes().take_while(u8::is_ascii_digit).count();
    let (number, rest) = name.split_at(digits);
    match parse_canonical(number) {
        Some(number) => (rest.to_string(), Some(number)),
        None => (name.to_string(), None),
    }
}

fn name(first: Option<u16>, rest: &str, offset: u16) -> String {
    let number = first.map(|first| first.saturating_add(offset).to_string());
    number.unwrap_or_default() + rest
}

impl<V: PortValue> Ports<V> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> impl Iterator<Item = Range<'_, V>> {
        self.0.iter().map(|((rest, first), entry)| Range {
            first: *first,
            rest,
            count: entry.count,
            value: &entry.value,
        })
    }

    /// Iterates over single ports.
    pub fn iter(&self) -> impl Iterator<Item = (String, V)> + use<'_, V> {
        self.0.iter().flat_map(|((rest, first), entry)| {
            let at = |i| Some((name(*first, rest, i), entry.value.at_offset(i)?));
            (0..entry.count).filter_map(at)
        })
    }

    pub fn names(&self) -> impl Iterator<Item = String> + use<'_, V> {
        self.iter().map(|(name, _)| name)
    }

    pub fn get(&self, name: &str) -> Option<V> {
        let (start, offset) = self.find(&key(name))?;
        self.0.get(&start)?.value.at_offset(offset)
    }

    /// Finds the range that contains a port, and the port's offset in it.
    fn find(&self, key: &Key) -> Option<(Key, u16)> {
        let (start, entry) = self.0.range(..=key).next_back()?;
        let offset = match (start.1, key.1) {
            (Some(first), Some(port)) => port.checked_sub(first)?,
            (None, None) => 0,
            _ => return None,
        };
        (start.0 == key.0 && offset < entry.count).then(|| (start.clone(), offset))
    }

    pub fn insert(&mut self, name: &str, value: V) {
        let mut at = key(name);
        if let Some((start, offset)) = self.find(&at) {
            self.remove_from_range(start, offset);
        }
        let mut entry = Entry { count: 1, value };
        if let Some(port) = at.1 {
            // Join the range that ends just before this port, and then the one that begins just after it.
            let before = self.0.range(..&at).next_back();
            if let Some((start, previous)) = before
                && let (Some(first), true) = (start.1, start.0 == at.0)
                && first.checked_add(previous.count) == Some(port)
                && previous.value.at_offset(previous.count).as_ref() == Some(&entry.value)
                && let Some(count) = previous.count.checked_add(1)
            {
                let (start, value) = (start.clone(), previous.value.clone());
                entry = Entry { count, value };
                at = start;
            }
            let after = (at.0.clone(), port.checked_add(1));
            if after.1.is_some()
                && let Some(next) = self.0.get(&after)
                && entry.value.at_offset(entry.count).as_ref() == Some(&next.value)
                && let Some(count) = entry.count.checked_add(next.count)
            {
                entry.count = count;
                self.0.remove(&after);
            }
        }
        self.0.insert(at, entry);
    }

    /// Removes one port, which leaves up to two ranges.
    fn remove_from_range(&mut self, start: Key, offset: u16) {
        let Some(entry) = self.0.remove(&start) else {
            return;
        };
        let tail = offset + 1;
        if let (Some(first), Some(value), true) =
            (start.1, entry.value.at_offset(tail), tail < entry.count)
        {
            let at = (start.0.clone(), first.checked_add(tail));
            let count = entry.count - tail;
            self.0.insert(at, Entry { count, value });
        }
        if offset > 0 {
            let count = offset;
            self.0.insert(start, Entry { count, ..entry });
        }
    }
}

impl<S: AsRef<str>, V: PortValue> Extend<(S, V)> for Ports<V> {
    fn extend<I: IntoIterator<Item = (S, V)>>(&mut self, all: I) {
        for (name, value) in all {
            self.insert(name.as_ref(), value);
        }
    }
}

impl<S: AsRef<str>, V: PortValue> FromIterator<(S, V)> for Ports<V> {
    fn from_iter<I: IntoIterator<Item = (S, V)>>(all: I) -> Self {
        let mut ports = Self::default();
        ports.extend(all);
        ports
    }
}

impl<S: AsRef<str>, V: PortValue, const N: usize> From<[(S, V); N]> for Ports<V> {
    fn from(all: [(S, V); N]) -> Self {
        all.into_iter().collect()
    }
}

/// Sorted by name, as Go does.
impl<V: PortValue + Serialize> Serialize for Ports<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all: Vec<(String, V)> = self.iter().collect();
        all.sort_by(|(a, _), (b, _)| a.cmp(b));
        serializer.collect_map(all)
    }
}

impl<'de, V: PortValue + Deserialize<'de>> Deserialize<'de> for Ports<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Map<V>(PhantomData<V>);
        impl<'de, V: PortValue + Deserialize<'de>> Visitor<'de> for Map<V> {
            type Value = Ports<V>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of ports")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Ports<V>, A::Error> {
                let mut ports = Ports::default();
                // As in Go, `null` is the zero value.
                while let Some((name, value)) = map.next_entry::<String, Option<V>>()? {
                    ports.insert(&name, value.unwrap_or_default());
                }
                Ok(ports)
            }
        }
        deserializer.deserialize_map(Map(PhantomData))
    }
}

/// `omitempty` for exposed ports.
pub fn is_none_or_empty(ports: &Option<PortSet>) -> bool {
    ports.as_ref().is_none_or(Ports::is_empty)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn to(port: &str) -> Option<Vec<PortBinding>> {
        Some(vec![PortBinding {
            host_ip: String::new(),
            host_port: port.into(),
        }])
    }

    #[test]
    fn successive_ports_are_one_range() {
        let ports: PortMap = (20_000..36_200)
            .map(|p| (format!("{p}/tcp"), to(&(p + 1).to_string())))
            .collect();
        assert_eq!(ports.ranges().count(), 1);
        assert_eq!(ports.get("20007/tcp"), Some(to("20008")));
        assert_eq!(ports.get("20007/udp"), None);
        let all: PortSet = (0..=u16::MAX).map(|p| (p.to_string(), Empty {})).collect();
        assert_eq!(
            all.ranges().map(|r| r.count).collect::<Vec<_>>(),
            [u16::MAX, 1]
        );
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_and_round_trips(
            entries in proptest::collection::vec((0..9u8, 0..2u8, 0..5u8, 0..3u8), 0..40),
        ) {
            let mut model = BTreeMap::new();
            let mut ports = PortMap::default();
            for (port, rest, host, kind) in entries {
                let rest = ["/tcp", ""][usize::from(rest)];
                let value = match kind {
                    0 => None,
                    1 => to(&(8000 + u16::from(host) + u16::from(port)).to_string()),
                    _ => to(["", "0", "80-90", "065", "65535"][usize::from(host)]),
                };
                let name = match port {
                    8 => format!("x{rest}"),
                    7 => format!("07{rest}"),
                    _ => format!("{}{rest}", u32::from(port) + 65_530 * u32::from(host % 2)),
                };
                ports.insert(&name, value.clone());
                model.insert(name, value);
            }
            prop_assert_eq!(&ports.iter().collect::<BTreeMap<_, _>>(), &model);
            prop_assert!(model.iter().all(|(name, value)| ports.get(name).as_ref() == Some(value)));
            let text = serde_json::to_string(&ports).unwrap();
            prop_assert_eq!(&text, &serde_json::to_string(&model).unwrap());
            prop_assert_eq!(&serde_json::from_str::<PortMap>(&text).unwrap(), &ports);

            #[derive(Serialize, Deserialize)]
            struct Stored(#[serde(with = "as_ranges")] Option<PortMap>);
            let text = serde_json::to_string(&Stored(Some(ports.clone()))).unwrap();
            prop_assert_eq!(serde_json::from_str::<Stored>(&text).unwrap().0, Some(ports));
        }
    }
}
