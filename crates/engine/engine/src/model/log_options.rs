//! Reads the values of `--log-opt`.

use std::collections::BTreeMap;

use engine_types::container::LogConfig;
use engine_types::syntax::parse_bool;
use engine_types::{Error, Result};

/// The `max-size` that keeps every line.
pub(crate) const UNLIMITED: &str = "-1";

/// The options for the files of drivers that send the log elsewhere.
pub(crate) const CACHE: &[&str] = &[
    "cache-compress",
    "cache-disabled",
    "cache-max-file",
    "cache-max-size",
];

/// A container's log options, by name.
#[derive(Clone, Copy)]
pub(crate) struct Options<'a>(&'a BTreeMap<String, String>);

impl<'a> Options<'a> {
    pub fn new(log: &'a LogConfig) -> Self {
        const NONE: &BTreeMap<String, String> = &BTreeMap::new();
        Self(log.config.as_ref().unwrap_or(NONE))
    }

    pub fn all(&self) -> &'a BTreeMap<String, String> {
        self.0
    }

    pub fn names(&self) -> impl Iterator<Item = &'a str> {
        self.0.keys().map(String::as_str)
    }

    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).map(String::as_str)
    }

    /// The option's value; empty if it is not set.
    pub fn text(&self, name: &str) -> &'a str {
        self.get(name).unwrap_or_default()
    }

    /// Parses an option, unless it is not set or empty.
    pub fn parse<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Option<T>> {
        let text = self.get(name).filter(|text| !text.is_empty());
        text.map(parse).transpose()
    }

    pub fn bool(&self, name: &str) -> Result<Option<bool>> {
        self.parse(name, |text| {
            let invalid = || Error::invalid(format!("invalid value for option {name}: {text}"));
            parse_bool(text).ok_or_else(invalid)
        })
    }
}
