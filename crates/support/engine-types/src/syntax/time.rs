//! Durations and points in time.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// Parses like Go's `time.ParseDuration`: `1m30s`, `-1.5h`. Returns nanoseconds.
pub fn parse_duration(text: &str) -> Option<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut rest = text.trim_prefix(['+', '-']);
    if rest == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total: i64 = 0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let scale: i64 = match unit {
            "ns" => 1,
            // The micro sign, and the Greek letter.
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let whole: i64 = format!("0{whole}").parse().ok()?;
        let fraction: f64 = format!("0.{fraction}").parse().ok()?;
        total = total.checked_add(whole.checked_mul(scale)?)?;
        total = total.checked_add((fraction * scale as f64).round() as i64)?;
        if tail.is_empty() {
            return Some(sign * total);
        }
        rest = tail;
    }
}

/// Parses `seconds[.fraction]` since 1970. Returns seconds and nanoseconds.
pub fn parse_unix_time(text: &str) -> Option<(i64, i32)> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let nanos = format!("{fraction:0<9}").parse().ok()?;
    Some((seconds.parse().ok()?, nanos))
}

/// Parses a duration before `now`, seconds since 1970, or a date with an optional time and offset. Without an offset, it is in `zone`.
pub fn parse_instant(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    if let Some((seconds, nanos)) = parse_unix_time(text) {
        return Timestamp::new(seconds, nanos)
            .ok()
            .filter(|_| !text.starts_with('-'));
    }
    if let Some(nanos) = parse_duration(text) {
        return now.checked_sub(SignedDuration::from_nanos(nanos)).ok();
    }
    let (date, rest) = text.split_at_checked("2006-01-02".len())?;
    let (time, offset) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    // jiff knows more forms than Docker, and would ignore the name of a zone.
    let shape = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "0");
    let is_known = shape(date) == "0000-00-00"
        && "T00:00:00.000000000".starts_with(&shape(time))
        && matches!(shape(offset).as_str(), "" | "Z" | "+00:00" | "-00:00");
    if !is_known {
        return None;
    }
    let time = if time.is_empty() { "T00" } else { time };
    let text = format!("{date}{time}{offset}");
    if offset.is_empty() {
        return zone.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, nanos) in [
            ("0", 0),
            ("1m30s", 90_000_000_000),
            ("-1.5us", -1_500),
            ("+1s.5s", 1_500_000_000),
            ("1.ms", 1_000_000),
            ("9223372036854775807ns", i64::MAX),
        ] {
            assert_eq!(parse_duration(text), Some(nanos), "{text}");
        }
        for text in ["", "-", "1", "s", ".s", "1d", "1.1.1s", "1s-1s", "2562048h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn an_instant_is_a_duration_a_number_or_a_date() {
        let now = Timestamp::from_second(10_000).unwrap();
        let zone = TimeZone::fixed(jiff::tz::offset(-1));
        let read = |text| parse_instant(text, now, &zone).map(|time| time.as_millisecond());
        for (text, milliseconds) in [
            ("1h30m", 4_600_000),
            ("-1s", 10_001_000),
            ("0", 0),
            ("9000.5", 9_000_500),
            ("1970-01-01", 3_600_000),
            ("1970-01-01T01", 7_200_000),
            ("1970-01-01-02:00", 7_200_000),
            ("1970-01-01T00:01Z", 60_000),
            ("1970-01-01T00:00:07.25Z", 7_250),
        ] {
            assert_eq!(read(text), Some(milliseconds), "{text}");
        }
        for text in ["", "soon", "1e9", "-5", "1970-01-01T", "1970-01-01T00[UTC]"] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn printed_times_are_read_back(seconds in 0..1_i64 << 37, nanos in 0..1_000_000_000) {
            let time = Timestamp::new(seconds, nanos).unwrap();
            for text in [time.to_string(), format!("{seconds}.{nanos:09}")] {
                let read = parse_instant(&text, Timestamp::UNIX_EPOCH, &TimeZone::UTC);
                proptest::prop_assert_eq!(read, Some(time));
            }
        }
    }
}
