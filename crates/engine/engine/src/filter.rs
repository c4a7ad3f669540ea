//! Filters that several list commands share.

use std::collections::BTreeMap;

use engine_types::{Error, Filters, Result, Time};

/// A `name` filter: a part of the name, anchored with `^` and `$`. A leading slash is optional, because Docker shows names
/// with one.
pub(crate) fn name_matches(want: &str, name: &str) -> bool {
    let (starts, rest) = match want.strip_prefix('^') {
        Some(rest) => (true, rest),
        None => (false, want),
    };
    let (ends, rest) = match rest.strip_suffix('$') {
        Some(rest) => (true, rest),
        None => (false, rest),
    };
    let bare = rest.strip_prefix('/').unwrap_or(rest);
    match (starts || rest.len() != bare.len(), ends) {
        (true, true) => name == bare,
        (true, false) => name.starts_with(bare),
        (false, true) => name.ends_with(bare),
        (false, false) => name.contains(bare),
    }
}

/// A time in seconds since 1970.
pub(crate) fn seconds(time: &Time) -> i64 {
    time.as_str()
        .parse::<jiff::Timestamp>()
        .map_or(0, jiff::Timestamp::as_second)
}

/// The `until` filter in seconds since 1970.
pub fn until(filters: &Filters) -> Result<Option<i64>> {
    let [text] = filters.get("until") else {
        return match filters.get("until").len() {
            0 => Ok(None),
            _ => Err(Error::invalid("more than one until filter specified")),
        };
    };
    Ok(Some(instant(text)?.as_second()))
}

/// The value of an `until` filter: seconds since 1970, a time or date (in UTC, unless it has an offset), or a duration before
/// now (`10m`).
pub(crate) fn instant(text: &str) -> Result<jiff::Timestamp> {
    let since_1970 = || {
        let seconds = jiff::SignedDuration::try_from_secs_f64(text.parse().ok()?).ok()?;
        // Exact where the text has digits only.
        let seconds = format!("PT{text}S").parse().unwrap_or(seconds);
        jiff::Timestamp::from_duration(seconds).ok()
    };
    let date = || {
        let time: jiff::civil::DateTime = text.parse().ok()?;
        jiff::tz::TimeZone::UTC.to_timestamp(time).ok()
    };
    let ago = || {
        let duration = jiff::SignedDuration::from_nanos(crate::duration::parse(text)?);
        jiff::Timestamp::now().checked_sub(duration).ok()
    };
    let found = since_1970()
        .or_else(|| text.parse().ok())
        .or_else(date)
        .or_else(ago);
    found.ok_or_else(|| Error::invalid(format!("invalid filter 'until={text}'")))
}

/// Whether no `label!=…` filter excludes an object with these labels.
pub(crate) fn labels_allowed(filters: &Filters, labels: &BTreeMap<String, String>) -> bool {
    !filters
        .get("label!")
        .iter()
        .any(|want| match want.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|have| have == value),
            None => labels.contains_key(want),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_filters() {
        for (want, name, expected) in [
            ("web", "my-web-1", true),
            ("^/web$", "web", true),
            ("^web$", "web1", false),
            ("^web", "web1", true),
            ("/web", "xweb", false),
        ] {
            assert_eq!(name_matches(want, name), expected, "{want} {name}");
        }
    }
}
