//! Filters of `docker network ls` and `docker network prune`.

use std::collections::BTreeMap;

use engine_types::network::Inspect;
use engine_types::{Error, Filters, Result};
use jiff::{SignedDuration, Timestamp};

use crate::model::{GATEWAY_BRIDGE, is_predefined};

const KEYS: [&str; 8] = [
    "dangling", "driver", "id", "idOrName", "label", "name", "scope", "type",
];

pub(crate) fn validate(filters: &Filters) -> Result<()> {
    filters.validate(&KEYS)?;
    match filters.get("dangling") {
        [] => {}
        [one] if parse_bool(one).is_some() => {}
        [one] => {
            return Err(Error::invalid(format!("invalid filter 'dangling=[{one}]'")));
        }
        _ => {
            return Err(Error::invalid(
                "got more than one value for filter key \"dangling\"",
            ));
        }
    }
    let types = filters.get("type");
    match types
        .iter()
        .find(|t| !matches!(t.as_str(), "builtin" | "custom"))
    {
        Some(_) => Err(Error::invalid(format!(
            "invalid filter 'type=[{}]'",
            types.join(" ")
        ))),
        None => Ok(()),
    }
}

pub(crate) fn matches(filters: &Filters, network: &Inspect, in_use: bool) -> bool {
    let labels = network.labels.clone().unwrap_or_default();
    let predefined = is_predefined(&network.name);
    let dangling = filters.get("dangling").first().and_then(|v| parse_bool(v));
    dangling.is_none_or(|wanted| wanted == (!predefined && !in_use))
        && filters.any("driver", |v| network.driver == v)
        && filters.any("id", |v| is_part_of(v, &network.id))
        && filters.any("name", |v| is_part_of(v, &network.name))
        && filters.any("idOrName", |v| {
            network.name == v || is_part_of(v, &network.id)
        })
        && filters.any("scope", |v| network.scope == v)
        && filters.any("type", |v| (v == "builtin") == predefined)
        && filters.labels_match("label", &labels)
}

/// Matches a part of the text, or with `^` and `$` its beginning and end. Docker takes regular expressions; here, only
/// these two anchors have a meaning.
fn is_part_of(pattern: &str, text: &str) -> bool {
    match (pattern.strip_prefix('^'), pattern.strip_suffix('$')) {
        (Some(rest), Some(_)) => rest.strip_suffix('$') == Some(text),
        (Some(start), None) => text.starts_with(start),
        (None, Some(end)) => text.ends_with(end),
        (None, None) => text.contains(pattern),
    }
}

pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Which networks `docker network prune` removes.
pub(crate) struct PruneFilter<'a> {
    filters: &'a Filters,
    until: Option<Timestamp>,
}

impl<'a> PruneFilter<'a> {
    pub fn new(filters: &'a Filters) -> Result<Self> {
        filters.validate(&["until", "label", "label!"])?;
        let until = until(filters.get("until"), Timestamp::now())?;
        Ok(Self { filters, until })
    }

    /// Whether the network may be removed if nothing uses it.
    pub fn matches(&self, network: &Inspect) -> bool {
        let labels = network.labels.clone().unwrap_or_default();
        let created = network.created.as_str().parse::<Timestamp>();
        let is_old_enough = |until| created.as_ref().is_ok_and(|created| *created < until);
        !is_predefined(&network.name)
            && !network.ingress
            && !network.config_only
            && network.name != GATEWAY_BRIDGE
            && self.until.is_none_or(is_old_enough)
            && self.filters.labels_match("label", &labels)
            && !is_excluded(self.filters, &labels)
    }
}

/// Whether a `label!` filter keeps the network.
fn is_excluded(filters: &Filters, labels: &BTreeMap<String, String>) -> bool {
    filters
        .get("label!")
        .iter()
        .any(|unwanted| match unwanted.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|have| have == value),
            None => labels.contains_key(unwanted),
        })
}

/// Reads the `until` filter: a time as in RFC 3339 or in seconds since the epoch, or a duration before `now` (`1h30m`).
fn until(values: &[String], now: Timestamp) -> Result<Option<Timestamp>> {
    let value = match values {
        [] => return Ok(None),
        [value] => value,
        _ => return Err(Error::invalid("more than one until filter specified")),
    };
    let seconds = || Timestamp::from_second(value.split('.').next()?.parse().ok()?).ok();
    let ago = || now.checked_sub(value.parse::<SignedDuration>().ok()?).ok();
    let time = value.parse().ok().or_else(seconds).or_else(ago);
    let bad = || {
        Error::invalid(format!(
            "invalid until filter {value:?}: neither a time nor a duration"
        ))
    };
    time.map(Some).ok_or_else(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_parts_of_names() {
        for (pattern, text, expected) in [
            ("net", "my-net-1", true),
            ("^net", "my-net", false),
            ("^my", "my-net", true),
            ("net$", "my-net", true),
            ("^my-net$", "my-net", true),
            ("^my$", "my-net", false),
        ] {
            assert_eq!(is_part_of(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn until_is_a_time_or_a_duration() {
        let now = Timestamp::from_second(10_000).unwrap();
        let read = |text: &str| until(&[text.to_string()], now).map(|t| t.unwrap().as_second());
        assert_eq!(read("1h30m").unwrap(), 10_000 - 5_400);
        assert_eq!(read("9000").unwrap(), 9_000);
        assert_eq!(read("1970-01-01T00:00:07Z").unwrap(), 7);
        assert!(read("soon").is_err());
        assert_eq!(until(&[], now).unwrap(), None);
    }
}
