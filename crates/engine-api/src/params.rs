//! Query parameters, parsed like Docker does.

use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use engine_types::syntax::parse_unix_time;
use engine_types::{Error, Filters};

use crate::reply::Failure;

/// Names and values, in order.
#[derive(Debug, Default)]
pub struct Params(Vec<(String, String)>);

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        Query::try_from_uri(&parts.uri)
            .map(|Query(pairs)| Self(pairs))
            .map_err(|e| Error::invalid(e.body_text()).into())
    }
}

impl Params {
    pub fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(k, _)| k == key)
            .map(|(_, v)| v.as_str())
    }

    /// Returns the first value, or an empty text.
    pub fn text(&self, key: &str) -> &str {
        self.all(key).next().unwrap_or_default()
    }

    /// Returns the first value unless it is empty.
    pub fn optional(&self, key: &str) -> Option<&str> {
        Some(self.text(key)).filter(|v| !v.is_empty())
    }

    pub fn required(&self, key: &str) -> Result<&str, Error> {
        self.optional(key)
            .ok_or_else(|| Error::invalid(format!("parameter {key} is missing")))
    }

    /// Returns false if the value is missing, `0`, `no`, `false` or `none`, else true.
    pub fn flag(&self, key: &str) -> bool {
        let value = self.text(key).trim().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    pub fn number<T: std::str::FromStr>(&self, key: &str) -> Result<Option<T>, Error> {
        let Some(text) = self.optional(key) else {
            return Ok(None);
        };
        match text.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(Error::invalid(format!("invalid value for {key}: '{text}'"))),
        }
    }

    /// Parses `version=`, which every update of a swarm object needs.
    pub fn version(&self, object: &str) -> Result<u64, Error> {
        let text = self.text("version");
        text.parse().map_err(|_| {
            Error::invalid(format!(
                "invalid {object} version '{text}': strconv.ParseUint: parsing {text:?}: invalid syntax"
            ))
        })
    }

    pub fn filters(&self) -> Result<Filters, Error> {
        match self.optional("filters") {
            None => Ok(Filters::default()),
            Some(text) => serde_json::from_str(text).map_err(|_| Error::invalid("invalid filter")),
        }
    }

    /// Parses a time as `seconds[.nanoseconds]` since 1970. `0` counts as missing.
    pub fn timestamp(&self, key: &str) -> Result<Option<(i64, i32)>, Error> {
        match self.text(key) {
            "" | "0" => Ok(None),
            text => parse_unix_time(text)
                .map(Some)
                .ok_or_else(|| Error::invalid(format!("invalid value for {key}: '{text}'"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(query: &str) -> Params {
        let uri = format!("/x?{query}").parse().unwrap();
        Params(Query::try_from_uri(&uri).unwrap().0)
    }

    #[test]
    fn parses_flags() {
        for (query, expected) in [
            ("", false),
            ("a=", false),
            ("a=0", false),
            ("a=False", false),
            ("a=none", false),
            ("a=1", true),
            ("a=true", true),
            ("a=x", true),
        ] {
            assert_eq!(params(query).flag("a"), expected, "{query}");
        }
    }

    #[test]
    fn parses_both_forms_of_filters() {
        let both = [
            "filters=%7B%22name%22%3A%7B%22x%22%3Atrue%7D%7D",
            "filters=%7B%22name%22%3A%5B%22x%22%5D%7D",
        ];
        for query in both {
            assert_eq!(params(query).filters().unwrap().get("name"), ["x"]);
        }
        assert!(params("").filters().unwrap().0.is_empty());
        assert_eq!(
            params("filters=nonsense").filters().unwrap_err().message,
            "invalid filter"
        );
    }

    #[test]
    fn parses_timestamps() {
        for (text, expected) in [
            ("t=12", Ok(Some((12, 0)))),
            ("t=12.5", Ok(Some((12, 500_000_000)))),
            ("t=12.000000007", Ok(Some((12, 7)))),
            ("t=0", Ok(None)),
            ("", Ok(None)),
            ("t=yesterday", Err(())),
            ("t=1.0000000001", Err(())),
        ] {
            assert_eq!(
                params(text).timestamp("t").map_err(|_| ()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn parses_repeated_values_and_numbers() {
        let names: Vec<String> = params("names=a&names=b%2Fc")
            .all("names")
            .map(Into::into)
            .collect();
        assert_eq!(names, ["a", "b/c"]);
        assert_eq!(params("t=-1").number::<i64>("t"), Ok(Some(-1)));
        assert!(params("t=soon").number::<i64>("t").is_err());
        assert_eq!(
            params("version=x").version("node").unwrap_err().message,
            "invalid node version 'x': strconv.ParseUint: parsing \"x\": invalid syntax"
        );
    }
}
