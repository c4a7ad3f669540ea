//! The options that a user gave, before they are parsed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};

/// Values as text, by their key in daemon.json.
#[derive(Default)]
pub struct Options(pub BTreeMap<&'static str, Vec<String>>);

impl Options {
    pub fn is_set(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub fn list(&self, key: &str) -> Vec<String> {
        self.0.get(key).cloned().unwrap_or_default()
    }

    /// A list whose entries may each have several values, separated by commas.
    pub fn comma_list(&self, key: &str) -> Vec<String> {
        let entries = self.list(key);
        let values = entries
            .iter()
            .flat_map(|entry| entry.split(','))
            .map(str::trim);
        values
            .filter(|value| !value.is_empty())
            .map(Into::into)
            .collect()
    }

    /// A list whose entries are `name=value`.
    pub fn pairs(&self, key: &str) -> Result<BTreeMap<String, String>> {
        let pair = |entry: String| match entry.split_once('=') {
            Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
            None => bail!(
                "invalid --{} {entry}: want name=value",
                key.trim_end_matches('s')
            ),
        };
        self.list(key).into_iter().map(pair).collect()
    }

    /// How to connect to a key-value store.
    pub fn store_options(&self, key: &str) -> Result<kv::Options> {
        let (pairs, names) = (self.pairs(key)?, kv::Options::NAMES);
        let flag = key.trim_end_matches('s');
        if let Some(other) = pairs.keys().find(|name| !names.contains(&name.as_str())) {
            bail!("unknown --{flag} {other}: it can be {}", names.join(", "));
        }
        kv::Options::parse(&pairs).map_err(|reason| anyhow!("invalid --{flag}: {reason}"))
    }

    pub fn value(&self, key: &str) -> Option<String> {
        self.0.get(key).and_then(|values| values.last().cloned())
    }

    /// Like [`value`](Self::value), but an empty text counts as not set.
    pub fn non_empty(&self, key: &str) -> Option<String> {
        self.value(key).filter(|value| !value.is_empty())
    }

    pub fn bool(&self, key: &str, default: bool) -> bool {
        self.value(key).map_or(default, |value| value == "true")
    }

    pub fn path(&self, key: &str, default: &str) -> PathBuf {
        self.non_empty(key)
            .map_or_else(|| default.into(), PathBuf::from)
    }
}
