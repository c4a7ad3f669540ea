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
    let Some(ranges) = Option::<Vec<(String, u16, V)>>::deserialize(deserializer)? else {
        return Ok(None);
    };
    let mut ports = Ports::default();
    let mut others = Vec::new();
    for (text, count, value) in ranges {
        let (rest, first) = key(&text);
        let end = first.map_or(1, u32::from) + u32::from(count);
        let last = value.at_offset(count.saturating_sub(1));
        if count == 0 || last.is_none() || end > 1 << 16 {
            let problem = format!("invalid range of {count} ports from {text}");
            return Err(D::Error::custom(problem));
        }
        if first.is_some() && name(first, &rest, 0) == text {
            ports.0.insert((rest, first), Entry { count, value });
        } else {
            others.push((first, rest, Entry { count, value }));
        }
    }
    // Releases up to 0.5.0 stored names as they were sent, so these may overlap the others.
    for (first, rest, entry) in others {
        for offset in 0..entry.count {
            let value = entry.value.at_offset(offset).unwrap_or_default();
            ports.add(&name(first, &rest, offset), value);
        }
    }
    Ok(Some(ports))
}
