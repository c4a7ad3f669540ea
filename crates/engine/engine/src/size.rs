//! Parses sizes as Docker does: `10m`, `512 KB`, `1.5g`, or a number of bytes.

use engine_types::{Error, Result};

/// Parses a size whose units are powers of 1024, such as that of memory.
pub fn parse_size(text: &str) -> Result<i64> {
    parse(text, 1024)
}

/// Parses a size whose units are powers of 1000, such as that of a log file.
pub(crate) fn parse_decimal_size(text: &str) -> Result<i64> {
    parse(text, 1000)
}

fn parse(text: &str, unit: i64) -> Result<i64> {
    let invalid = || Error::invalid(format!("invalid size: '{text}'"));
    let lower = text.to_ascii_lowercase();
    let number = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let exponent = match &lower[number.len()..] {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        "p" | "pb" | "pib" => 5,
        _ => return Err(invalid()),
    };
    let unit = unit.pow(exponent);
    let number = number.trim_suffix(' ');
    let parsed = number.parse::<f64>().ok().map(|n| n * unit as f64);
    let digits = number.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    parsed
        .filter(|size| digits && *size < (1_i64 << 53) as f64)
        .map(|size| size as i64)
        .ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, binary, decimal) in [
            ("7", 7, 7),
            ("10m", 10 << 20, 10_000_000),
            ("1.5 KB", 1536, 1500),
            ("5000000000", 5_000_000_000, 5_000_000_000),
            ("1GiB", 1 << 30, 1_000_000_000),
        ] {
            assert_eq!(parse_size(text).unwrap(), binary, "{text}");
            assert_eq!(parse_decimal_size(text).unwrap(), decimal, "{text}");
        }
        for text in [
            "",
            "m",
            "-1",
            "1x",
            "1 0",
            "inf",
            "nan",
            "1e9",
            "99999999999t",
            "16777217t",
        ] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
