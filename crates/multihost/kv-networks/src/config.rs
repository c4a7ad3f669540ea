//! Docker's options: `--cluster-store-opt` and `--cluster-advertise`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Seconds between two signs of life, unless the user says otherwise.
const HEARTBEAT: u64 = 20;
/// Signs of life that may be missed.
const MISSED: u64 = 3;

/// The options of `--cluster-store-opt`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// How long this host's records stay after its last sign of life.
    pub ttl: Duration,
    /// How to connect to the store.
    pub store: kv::Options,
    /// Directory of the hosts in the store.
    pub path: String,
}

/// Errors are Docker's.
pub fn parse_options(options: &BTreeMap<String, String>) -> Result<Options, String> {
    let known = ["discovery.heartbeat", "discovery.ttl", "kv.path"];
    let known = [&known[..], &kv::Options::NAMES].concat();
    if let Some(other) = options.keys().find(|key| !known.contains(&key.as_str())) {
        return Err(format!(
            "unknown cluster store option {other}: it can be {}",
            known.join(", ")
        ));
    }
    let seconds = |key: &str| match options.get(key).map(|text| text.parse::<i64>()) {
        None => Ok(None),
        Some(Err(error)) => Err(format!("{key}: {error}")),
        Some(Ok(seconds)) if seconds <= 0 => Err(format!("{key} must be positive")),
        Some(Ok(seconds)) => Ok(Some(seconds.cast_unsigned())),
    };
    let heartbeat = seconds("discovery.heartbeat")?;
    let ttl = seconds("discovery.ttl")?;
    if let (Some(heartbeat), Some(ttl)) = (heartbeat, ttl)
        && ttl <= heartbeat
    {
        return Err("discovery.ttl timer must be greater than discovery.heartbeat".to_owned());
    }
    let ttl = ttl.unwrap_or(heartbeat.unwrap_or(HEARTBEAT) * MISSED);
    let path = options.get("kv.path").map_or("hosts", String::as_str);
    Ok(Options {
        ttl: Duration::from_secs(ttl),
        store: kv::Options::parse(options)?,
        path: path.trim_matches('/').to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, String> {
        let options = text
            .split_whitespace()
            .filter_map(|option| option.split_once('='));
        parse_options(
            &options
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    #[test]
    fn times_follow_from_each_other_as_in_docker() {
        for (text, seconds) in [
            ("", 60),
            ("discovery.heartbeat=5", 15),
            ("discovery.ttl=7", 7),
            ("discovery.heartbeat=5 discovery.ttl=6", 6),
        ] {
            assert_eq!(
                parse(text).unwrap().ttl,
                Duration::from_secs(seconds),
                "{text}"
            );
        }
        for (text, error) in [
            (
                "discovery.heartbeat=0",
                "discovery.heartbeat must be positive",
            ),
            ("discovery.ttl=-1", "discovery.ttl must be positive"),
            (
                "discovery.heartbeat=5 discovery.ttl=5",
                "discovery.ttl timer must be greater than discovery.heartbeat",
            ),
        ] {
            assert_eq!(parse(text).unwrap_err(), error);
        }
        assert!(parse("discovery.ttl=soon").is_err());
        assert!(parse("discovery.tll=1").is_err());
    }

    #[test]
    fn options_of_the_store_are_part_of_them() {
        let options = parse("kv.path=/docker/nodes/ kv.cacertfile=/ca").unwrap();
        assert_eq!(options.path, "docker/nodes");
        assert!(options.store.tls.is_some());
        assert!(parse("kv.certfile=/cert").is_err());
    }
}
