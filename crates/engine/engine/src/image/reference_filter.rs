//! The image filter `reference`, whose values are patterns of Go's `path.Match`.

use std::iter::Peekable;
use std::str::Chars;

use engine_types::{Error, Result};
use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use image_name::{canonical, repository};

/// Limit for the bytes of all patterns together.
const MAX_LENGTH: usize = 16 << 10;

pub(crate) struct ReferenceFilter {
    short_names: GlobSet,
    /// Only patterns that name Docker Hub see full names: `*/*/*` must not select `busybox`.
    full_names: GlobSet,
}

impl ReferenceFilter {
    /// Returns `None` without patterns.
    pub fn new(patterns: &[String]) -> Result<Option<Self>> {
        if patterns.is_empty() {
            return Ok(None);
        }
        if patterns.iter().map(String::len).sum::<usize>() > MAX_LENGTH {
            return Err(invalid(format!("longer than {MAX_LENGTH} bytes")));
        }
        let of_hub = patterns.iter().filter(|p| p.starts_with("docker.io/"));
        Ok(Some(Self {
            short_names: compile(patterns.iter())?,
            full_names: compile(of_hub)?,
        }))
    }

    /// Whether a pattern matches the whole name, or the repository alone.
    pub fn matches(&self, name: &str) -> bool {
        let is_in =
            |set: &GlobSet, name: &str| set.is_match(name) || set.is_match(repository(name));
        is_in(&self.short_names, name) || is_in(&self.full_names, &canonical(name))
    }
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid filter 'reference': {why}"))
}

fn compile<'a>(patterns: impl Iterator<Item = &'a String>) -> Result<GlobSet> {
    let mut set = GlobSetBuilder::new();
    for pattern in patterns {
        let malformed = || invalid(format!("syntax error in pattern {pattern:?}"));
        let rewritten = rewrite(pattern).ok_or_else(malformed)?;
        let glob = GlobBuilder::new(&rewritten).literal_separator(true).build();
        set.add(glob.map_err(invalid)?);
    }
    set.build().map_err(invalid)
}

/// Rewrites a pattern for globset, in which braces, `**` and classes have other meanings.
fn rewrite(pattern: &str) -> Option<String> {
    let mut chars = pattern.chars().peekable();
    let mut rewritten = String::new();
    while let Some(c) = chars.next() {
        match c {
            '*' if chars.peek() == Some(&'*') => {}
            '*' | '?' => rewritten.push(c),
            '[' => rewritten += &class(&mut chars)?,
            '\\' => rewritten.extend(['\\', chars.next()?]),
            _ => rewritten.extend(['\\', c]),
        }
    }
    Some(rewritten)
}

/// Reads what follows a `[`, and lists the members that an image's name can have. In Go, a class may match a slash.
fn class(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    let is_negated = chars.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
        let first = member(chars)?;
        let last = match chars.next_if_eq(&'-') {
            Some(_) => member(chars)?,
            None => first,
        };
        ranges.push(first..=last);
    }
    let is_member = |c: &char| ranges.iter().any(|range| range.contains(c)) != is_negated;
    // No name has a space. It keeps a class without members from matching an empty text.
    let mut members = String::from("{ ");
    for c in ('!'..='~').filter(is_member) {
        members.extend([',', '\\', c]);
    }
    Some(members + "}")
}

fn member(chars: &mut Peekable<Chars<'_>>) -> Option<char> {
    match chars.next()? {
        '-' | ']' => None,
        '\\' => chars.next(),
        c => Some(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(pattern: &str) -> Result<ReferenceFilter> {
        ReferenceFilter::new(&[pattern.to_owned()]).map(Option::unwrap)
    }

    #[test]
    fn patterns_are_those_of_path_match() {
        for (pattern, name, expected) in [
            ("app", "app:1", true),
            ("app:[0-9]", "app:1", true),
            ("app:[^1]", "app:1", false),
            ("app:[!1]", "app:1", true),
            ("app:[9-0]1", "app:1", false),
            (r"a[\-]\b", "a-b:1", true),
            ("app:{1,2}", "app:1", false),
            ("**", "me/app:1", false),
            ("**/app", "app:1", false),
            ("me?app", "me/app:1", false),
            ("me[^x]app", "me/app:1", true),
            ("docker.io/library/app", "app:1", true),
            ("docker.io/library/app:*", "app:1", true),
            ("docker.io/library/app:2", "app:1", false),
            ("docker.io/me/app", "me/app:1", true),
            ("docker.io/*/app", "example.test/app:1", false),
            ("*/*/*", "app:1", false),
            (&("*a".repeat(60) + "z"), &("a".repeat(200) + ":1"), false),
        ] {
            let matches = filter(pattern).unwrap().matches(name);
            assert_eq!(matches, expected, "{pattern} {name}");
        }
    }

    #[test]
    fn malformed_and_huge_patterns_are_refused() {
        let huge = "a".repeat(MAX_LENGTH + 1);
        for pattern in ["[", "[]", "[^]", "[a", "[a-]", "[-a]", r"a\", &huge] {
            assert!(filter(pattern).is_err(), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn globset_takes_every_rewritten_pattern(text in r"[\[\]{},\\*?^!/aé-]{0,12}") {
            proptest::prop_assert_eq!(filter(&text).is_ok(), rewrite(&text).is_some());
        }
    }
}
