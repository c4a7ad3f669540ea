//! Percent-encodes text for a URL.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Everything but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Encodes one segment of a path, or the value of a query parameter.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Reverses [`encode`]. Returns `None` if the result is not UTF-8.
pub fn decode(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// Encodes a path, and keeps its slashes.
pub fn encode_path(path: &str) -> String {
    encode(path).replace("%2F", "/")
}

/// Encodes as Go's `url.QueryEscape` does, with a plus sign for a space.
pub fn encode_form(text: &str) -> String {
    encode(text).replace("%20", "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_differ_only_in_slashes_and_spaces() {
        let text = "a b/c&ö+%2F%20~";
        assert_eq!(encode(text), "a%20b%2Fc%26%C3%B6%2B%252F%2520~");
        assert_eq!(encode_path(text), "a%20b/c%26%C3%B6%2B%252F%2520~");
        assert_eq!(encode_form(text), "a+b%2Fc%26%C3%B6%2B%252F%2520~");
    }
}
