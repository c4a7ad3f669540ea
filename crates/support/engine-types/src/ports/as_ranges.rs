//! For files (`#[serde(with = …)]`): stores ranges, each as the name of the first port, the number of ports, and the first port's
//! value.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Entry, PortValue, Ports, Range, key, name};

pub fn serialize<V: PortValue + Serialize, S: Serializer>(
    ports: &Option<Ports<V>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let ranges = ports.as_ref().map(|ports| {
        let range = |r: Range<'_, V>| (name(r.first, r.rest, 0), r.count, r.value.clone());
        ports.ranges().map(range).collect::<Vec<_>>()
    });
    ranges.serialize(serializer)
}

pub fn deserialize<'de, V: PortValue + Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Ports<V>>, D::Error> {
    let ranges = Option::<Vec<(String, u16, V)>>::deserialize(deserializer)?;
    let ranges = ranges.map(|ranges| {
        let entries = ranges.into_iter().map(|(name, count, value)| {
            let start = key(&name);
            let first = start.1.map_or(1, u32::from);
            let last = value.at_offset(count.saturating_sub(1));
            if count == 0 || last.is_none() || first + u32::from(count) > 1 << 16 {
                let problem = format!("invalid range of {count} ports from {name}");
                return Err(D::Error::custom(problem));
            }
            Ok((start, Entry { count, value }))
        });
        entries.collect::<Result<_, _>>().map(Ports)
    });
    ranges.transpose()
}
