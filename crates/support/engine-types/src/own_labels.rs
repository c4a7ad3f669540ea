//! Finds labels and options that were meant for Pontoon, and that nothing reads.

use std::collections::BTreeMap;

use strsim::osa_distance;

use crate::{Error, Result};

/// The driver option in which the leader numbers a task's endpoint on a macvlan or ipvlan network.
pub const SEAT: &str = "pontoon.seat";

/// The keys that users set.
const SETTINGS: [&str; 18] = [
    "pontoon.balance.leastconn",
    "pontoon.balance.prefer",
    "pontoon.balance.sticky",
    "pontoon.devices",
    "pontoon.dns",
    "pontoon.image",
    "pontoon.ip",
    "pontoon.ip6",
    "pontoon.multicast",
    "pontoon.pid",
    "pontoon.prefer-healthy",
    "pontoon.privileged",
    "pontoon.public-addr",
    "pontoon.relay",
    "pontoon.schedule",
    "pontoon.shm-size",
    "pontoon.stay-with-volumes",
    "pontoon.writers",
];
/// The beginnings of keys that look like a setting, and are Pontoon's own or are checked by their readers.
const OTHERS: [&str; 8] = [
    "pontoon.allow",
    "pontoon.engine-id",
    "pontoon.expects-volumes",
    "pontoon.ipv6-clients",
    "pontoon.node-devices",
    "pontoon.policy",
    "pontoon.publish.",
    "pontoon.rollback-image",
];
/// A longer key is no typing error.
const MAX_LENGTH: usize = 64;

/// Refuses a mistyped key. A key that is `stored` already passes, so that its object can still be updated.
pub fn check<'a>(
    keys: impl IntoIterator<Item = &'a String>,
    stored: &BTreeMap<String, String>,
) -> Result<()> {
    for key in keys.into_iter().filter(|key| !stored.contains_key(*key)) {
        if let Some(meant) = meant(key) {
            return Err(Error::invalid(format!(
                "unknown key {key:?} has no effect: did you mean {meant}?"
            )));
        }
    }
    Ok(())
}

/// Returns the nearest setting, if `key` shares a word with one. Other keys that begin with `pontoon` are the user's own.
pub fn meant(key: &str) -> Option<&'static str> {
    let is_other = OTHERS.iter().any(|other| key.starts_with(other));
    if key.len() > MAX_LENGTH || is_other || SETTINGS.contains(&key) {
        return None;
    }
    let key = key.trim().to_lowercase();
    let (product, name) = key.split_once(['.', '_', '-'])?;
    if osa_distance(product, "pontoon") > 1 {
        return None;
    }
    // `ip4` and `ipv4` mean `ip`.
    let name = name.trim_suffix("v4").trim_suffix('4');
    let is_alike = |setting: &&str| {
        let (_, own) = setting.split_once('.').unwrap_or_default();
        let has_near_word = words(own).any(|own| words(name).any(|word| is_near(word, own)));
        has_near_word || is_near(name, own)
    };
    let alike = SETTINGS.into_iter().filter(is_alike);
    alike.min_by_key(|setting| osa_distance(&key, setting))
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    let words = name.split(['.', '_', '-']);
    words.filter(|word| *word != "with")
}

/// Allows a mistake for about every four letters. Two letters are no mistyped three.
fn is_near(word: &str, own: &str) -> bool {
    word.chars().count() >= own.len().min(3) && osa_distance(word, own) <= (own.len() + 1) / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_key_gets_the_nearest_setting() {
        for (key, setting) in [
            ("pontoon.stay-with-volume", "pontoon.stay-with-volumes"),
            ("pontoon.staywithvolumes", "pontoon.stay-with-volumes"),
            ("PONTOON_STAY_WITH_VOLUMES", "pontoon.stay-with-volumes"),
            ("pontoon.sticky", "pontoon.balance.sticky"),
            ("pontoon.balanse.prefer", "pontoon.balance.prefer"),
            ("pontoon.writer", "pontoon.writers"),
            ("ponton.image", "pontoon.image"),
            ("pontoon.ip4", "pontoon.ip"),
            ("pontoon.ipv6", "pontoon.ip6"),
            ("pontoon.public-address", "pontoon.public-addr"),
            ("pontoon.mutlicast", "pontoon.multicast"),
            ("pontoon.prefer_healthy", "pontoon.prefer-healthy"),
        ] {
            assert_eq!(meant(key), Some(setting), "{key}");
        }
    }

    #[test]
    fn the_users_own_and_stored_keys_pass() {
        for key in [
            "",
            "pontoon",
            "pontoon.version",
            "pontoon.id",
            "app.image",
            "pontoon.größe",
        ] {
            assert_eq!(meant(key), None, "{key}");
        }
        let labels = BTreeMap::from([("pontoon.writer".to_owned(), "many".to_owned())]);
        assert!(check(labels.keys(), &labels).is_ok());
        assert!(check(labels.keys(), &BTreeMap::new()).is_err());
    }
}
