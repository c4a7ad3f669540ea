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
//!
//! Names are brought into the one form that Docker 29's clients read: `80`, `080/tcp` and `80/TCP` are `80/tcp`, and the exposed
//! range `8000-8002/tcp` is three ports. Other names are invalid. They are kept for [`Ports::ranges`] and for storage, and answers
//! leave them out.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Empty;
use crate::address::{self, Addr};

pub mod as_ranges;

/// A container's ports, and where each is published on the host.
pub type PortMap = Ports<Option<Vec<PortBinding>>>;
/// A container's exposed ports.
pub type PortSet = Ports<Empty>;

/// Where a port is published on the host. An empty `host_port` lets the daemon choose one; `8000-8010` is a range to choose from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortBinding {
    #[serde(rename = "HostIp", deserialize_with = "address::without_brackets")]
    pub host_ip: Addr,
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
    /// Whether a name may stand for a range of ports, as in `8000-8002/tcp`.
    const HAS_RANGE_NAMES: bool;

    /// Returns the value of the port that is `offset` ports further in the range.
    fn at_offset(&self, offset: u16) -> Option<Self>;

    /// Adds the value of another name of the same port.
    fn join(&mut self, other: Self);
}

impl PortValue for Empty {
    const HAS_RANGE_NAMES: bool = true;

    fn join(&mut self, _other: Self) {}

    fn at_offset(&self, _offset: u16) -> Option<Self> {
        Some(*self)
    }
}

/// Host ports count up with the container's ports.
impl PortValue for Option<Vec<PortBinding>> {
    const HAS_RANGE_NAMES: bool = false;

    fn join(&mut self, other: Self) {
        self.get_or_insert_default()
            .extend(other.unwrap_or_default());
    }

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

/// The first port of a range: its protocol as in `/tcp`, and its number. An invalid name is all text.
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
    /// Number of the first port. `None` if its name is invalid.
    pub first: Option<u16>,
    /// The name behind the number, such as `/tcp`, or all of an invalid name.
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
    let (number, rest) = split(name);
    match number.parse() {
        Ok(number) => (rest, Some(number)),
        Err(_) => (name.to_string(), None),
    }
}

/// Splits a name into the text of its number, and its protocol as in `/tcp`.
fn split(name: &str) -> (&str, String) {
    match name.split_once('/').unwrap_or((name, "")) {
        (number, "") => (number, "/tcp".to_owned()),
        (number, protocol) => (number, format!("/{}", protocol.to_ascii_lowercase())),
    }
}

/// Parses a name such as `8000-8002/tcp`. Only known protocols have ranges, which bounds the number of ports that a short text gives.
fn parse_range(name: &str) -> Option<(String, u16, u16)> {
    let (numbers, rest) = split(name);
    let (first, last) = numbers.split_once('-')?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    let is_known = matches!(rest.as_str(), "/tcp" | "/udp" | "/sctp");
    (is_known && first <= last).then_some((rest, first, last))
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

    /// Lists the names that are no ports.
    pub fn invalid_names(&self) -> impl Iterator<Item = &str> {
        let invalid = self.ranges().filter(|range| range.first.is_none());
        invalid.map(|range| range.rest)
    }

    /// Iterates over single ports, without the invalid names.
    pub fn iter(&self) -> impl Iterator<Item = (String, V)> + use<'_, V> {
        self.entries(false)
    }

    fn entries(&self, with_invalid: bool) -> impl Iterator<Item = (String, V)> + use<'_, V> {
        let entries = self
            .0
            .iter()
            .filter(move |((_, first), _)| with_invalid || first.is_some());
        entries.flat_map(|((rest, first), entry)| {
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
        let Some((rest, first, last)) = parse_range(name).filter(|_| V::HAS_RANGE_NAMES) else {
            return self.insert_port(key(name), value);
        };
        let mut next = Some(first);
        while let Some(port) = next.filter(|port| *port <= last) {
            let at = (rest.clone(), Some(port));
            // Skip known ports a range at a time, so that many overlapping names take no longer than one.
            let known = self.find(&at);
            let known = known.and_then(|(start, offset)| Some(self.0.get(&start)?.count - offset));
            if known.is_none() {
                self.insert_port(at, value.clone());
            }
            next = port.checked_add(known.unwrap_or(1));
        }
    }

    /// Inserts a port as it was read. An earlier name, such as `80` for `80/tcp`, may have given it a value already.
    fn add(&mut self, name: &str, mut value: V) {
        if let Some(mut earlier) = self.get(name) {
            earlier.join(value);
            value = earlier;
        }
        self.insert(name, value);
    }

    fn insert_port(&mut self, mut at: Key, value: V) {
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
        let mut all: Vec<(String, V)> = self.entries(address::is_verbatim()).collect();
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
                    ports.add(&name, value.unwrap_or_default());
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
            host_ip: Addr::Empty,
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

    #[test]
    fn names_get_their_normal_form() {
        let names = [
            "80",
            "080/tcp",
            "+81/",
            "53/UDP",
            "8000-8002",
            "8002-8003/tcp",
        ];
        let invalid = ["", "1-2/x", "65536/tcp", "9-8/tcp", "http"];
        let ports: PortSet = names
            .iter()
            .chain(&invalid)
            .map(|name| (name, Empty {}))
            .collect();
        assert_eq!(
            serde_json::to_string(&ports).unwrap(),
            r#"{"53/udp":{},"80/tcp":{},"8000/tcp":{},"8001/tcp":{},"8002/tcp":{},"8003/tcp":{},"81/tcp":{}}"#
        );
        assert_eq!(Vec::from_iter(ports.invalid_names()), invalid);
    }

    #[test]
    fn overlapping_ranges_take_no_longer_than_one() {
        let names = (0..50_000).map(|first| (format!("{first}-65535"), Empty {}));
        assert_eq!(PortSet::from_iter(names).names().count(), 65_536);
    }

    #[test]
    fn two_names_of_one_port_keep_all_bindings() {
        #[derive(Deserialize)]
        struct Stored(#[serde(with = "as_ranges")] Option<PortMap>);
        let sent = r#"{"80": [{"HostPort": "1"}], "80/tcp": [{"HostPort": "2"}], "81": [{"HostPort": "2"}]}"#;
        let stored = r#"[["80", 2, [{"HostPort": "1"}]], ["80/tcp", 1, [{"HostPort": "2"}]]]"#;
        let sent: PortMap = serde_json::from_str(sent).unwrap();
        let stored = serde_json::from_str::<Stored>(stored).unwrap().0.unwrap();
        for ports in [sent, stored] {
            let bindings = ports.get("80/tcp").flatten().unwrap();
            let mut numbers = Vec::from_iter(bindings.iter().flat_map(PortBinding::exact));
            numbers.sort_unstable();
            assert_eq!(numbers, [1, 2]);
            assert_eq!(ports.get("81/tcp"), Some(to("2")));
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_and_round_trips(
            entries in proptest::collection::vec((0..9u8, 0..2u8, 0..5u8, 0..3u8), 0..40),
        ) {
            let mut model = BTreeMap::new();
            let mut ports = PortMap::default();
            for (port, rest, host, kind) in entries {
                let rest = ["/tcp", "/udp"][usize::from(rest)];
                let value = match kind {
                    0 => None,
                    1 => to(&(8000 + u16::from(host) + u16::from(port)).to_string()),
                    _ => to(["", "0", "80-90", "065", "65535"][usize::from(host)]),
                };
                let number = u32::from(port) + 65_530 * u32::from(host % 2);
                let name = format!("{number}{rest}");
                ports.insert(&format!("{}{name}", "0".repeat(kind.into())), value.clone());
                if number <= 65_535 {
                    model.insert(name, value);
                }
            }
            prop_assert_eq!(&ports.iter().collect::<BTreeMap<_, _>>(), &model);
            prop_assert!(model.iter().all(|(name, value)| ports.get(name).as_ref() == Some(value)));
            let text = serde_json::to_string(&ports).unwrap();
            prop_assert_eq!(&text, &serde_json::to_string(&model).unwrap());
            let text = crate::to_json_verbatim(&ports).unwrap();
            prop_assert_eq!(&serde_json::from_slice::<PortMap>(&text).unwrap(), &ports);

            #[derive(Serialize, Deserialize)]
            struct Stored(#[serde(with = "as_ranges")] Option<PortMap>);
            let text = serde_json::to_string(&Stored(Some(ports.clone()))).unwrap();
            prop_assert_eq!(serde_json::from_str::<Stored>(&text).unwrap().0, Some(ports));
        }
    }
}
