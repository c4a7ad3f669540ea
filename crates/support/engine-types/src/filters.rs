//! The `filters=` parameter of listings: `{"label":{"a=b":true}}` or, from older clients, `{"label":["a=b"]}`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use regex::RegexSet;
use serde::{Deserialize, Deserializer};

use crate::syntax::{parse_bool, parse_instant, regexps};
use crate::{Error, Result};

/// With an empty list, these filters select nothing in Docker, or fail. All others select everything.
const NEED_A_VALUE: [&str; 8] = [
    "ancestor",
    "dangling",
    "is-task",
    "label!",
    "network",
    "reference",
    "until",
    "volume",
];

/// Accepted values by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(pub BTreeMap<String, Vec<String>>);

/// The values of a filter that takes regular expressions.
pub struct Patterns<'a> {
    texts: &'a [String],
    compiled: Option<RegexSet>,
}

impl Patterns<'_> {
    /// Returns true if there is no value, or if one equals the text or matches a part of it.
    pub fn accept(&self, text: &str) -> bool {
        let is_equal = self.texts.iter().any(|own| own == text);
        is_equal || self.compiled.as_ref().is_none_or(|set| set.is_match(text))
    }
}

impl Filters {
    pub fn get(&self, key: &str) -> &[String] {
        self.0.get(key).map_or_default(Vec::as_slice)
    }

    /// Returns true if there is no filter `key`, or if `matches` accepts one of its values.
    pub fn any(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let values = self.get(key);
        values.is_empty() || values.iter().any(|v| matches(v))
    }

    /// Returns true if the labels satisfy all filters `key`, each of which is `name` or `name=value`.
    pub fn labels_match(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.get(key).iter().all(|want| has_label(labels, want))
    }

    /// Returns true if the labels satisfy all filters `label`, and none of the filters `label!`.
    pub fn selects_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let mut unwanted = self.get("label!").iter();
        self.labels_match("label", labels) && !unwanted.any(|label| has_label(labels, label))
    }

    pub fn patterns(&self, key: &str) -> Result<Patterns<'_>> {
        let texts = self.get(key);
        let compiled = (!texts.is_empty()).then(|| regexps(texts)).transpose();
        let compiled =
            compiled.map_err(|error| error.context(format!("invalid filter '{key}'")))?;
        Ok(Patterns { texts, compiled })
    }

    /// Parses a filter that is true or false.
    pub fn boolean(&self, key: &str) -> Result<Option<bool>> {
        let invalid = |value| Error::invalid(format!("invalid filter '{key}=[{value}]'"));
        let parse = |value| parse_bool(value).ok_or_else(|| invalid(value));
        self.single(key)?.map(parse).transpose()
    }

    /// Parses the filter `until`. `zone` is that of a time without an offset.
    pub fn until(&self, zone: impl FnOnce() -> TimeZone) -> Result<Option<Timestamp>> {
        self.single("until")?;
        self.earliest_until(zone)
    }

    /// Like [`Self::until`], for a listing that takes several values.
    pub fn earliest_until(&self, zone: impl FnOnce() -> TimeZone) -> Result<Option<Timestamp>> {
        let values = self.get("until");
        if values.is_empty() {
            return Ok(None);
        }
        let zone = zone();
        let mut times = Vec::new();
        for text in values {
            let invalid = || {
                let why = "want a duration, seconds since 1970, or a time as in RFC 3339";
                Error::invalid(format!("invalid filter 'until={text}': {why}"))
            };
            times.push(parse_instant(text, Timestamp::now(), &zone).ok_or_else(invalid)?);
        }
        Ok(times.into_iter().min())
    }

    /// Returns the value of a filter that takes only one.
    pub fn single(&self, key: &str) -> Result<Option<&str>> {
        match self.get(key) {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            _ => Err(Error::invalid(format!(
                "got more than one value for filter key {key:?}"
            ))),
        }
    }

    /// Fails for a key that is not accepted, with Docker's error.
    pub fn validate(&self, accepted: &[&str]) -> Result<()> {
        for (key, values) in &self.0 {
            if !accepted.contains(&key.as_str()) {
                return Err(Error::invalid(format!("invalid filter '{key}'")));
            }
            if values.is_empty() && NEED_A_VALUE.contains(&key.as_str()) {
                return Err(Error::invalid(format!("filter '{key}' has no value")));
            }
        }
        Ok(())
    }
}

fn has_label(labels: &BTreeMap<String, String>, want: &str) -> bool {
    match want.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|have| have == value),
        None => labels.contains_key(want),
    }
}

impl<'de> Deserialize<'de> for Filters {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Values {
            Set(BTreeMap<String, bool>),
            List(Vec<String>),
        }
        let mut filters = BTreeMap::new();
        for (key, values) in BTreeMap::<String, Values>::deserialize(d)? {
            let values = match values {
                // Docker applies such a value in some filters, and not in others.
                Values::Set(set) if set.values().any(|is_on| !is_on) => {
                    return Err(serde::de::Error::custom("a filter's value is set to false"));
                }
                Values::Set(set) => set.into_keys().collect(),
                Values::List(list) => list,
            };
            filters.insert(key, values);
        }
        Ok(Self(filters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(json: &str) -> Filters {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn a_name_is_matched_as_it_is_or_as_an_expression() {
        let filters = filters(r#"{"name": ["a+b", "^web-\\d$"]}"#);
        let names = filters.patterns("name").unwrap();
        assert!(names.accept("a+b") && names.accept("web-1") && !names.accept("web-x"));
        assert!(filters.patterns("id").unwrap().accept("any"));
    }

    #[test]
    fn a_filter_never_vanishes() {
        assert!(serde_json::from_str::<Filters>(r#"{"label": {"old": false}}"#).is_err());
        assert!(filters(r#"{"label!": []}"#).validate(&["label!"]).is_err());
    }
}
