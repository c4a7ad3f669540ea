//! The records of Docker's `json-file`: `{"log":"text\n","stream":"stdout","attrs":{…},"time":"…"}`.
//!
//! JSON cannot hold bytes that are not UTF-8, so `log` has U+FFFD for each, as with Docker. Such a record also has the field
//! `bytes`, with the whole text in Base64.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::kernel::format_seconds;

/// A longer line becomes several records, as with Docker.
pub(crate) const LONGEST_LINE: usize = 16 << 10;
/// No character is divided, so a part may be shorter. A record below this size without a newline is the last one of a run.
pub const SHORTEST_PART: usize = LONGEST_LINE - 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

pub struct Encoder {
    /// A JSON object, or nothing.
    attributes: Vec<u8>,
    /// The second of the last record, and its text.
    second: (u64, Vec<u8>),
}

/// The time since 1970.
pub(crate) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Encoder {
    pub fn new(attributes: Vec<u8>) -> Self {
        Self {
            attributes,
            second: (0, format_seconds(0)),
        }
    }

    /// Appends a record. `text` has its newline, unless the stream's next record continues it. `time` is since 1970.
    pub fn encode(&mut self, stream: Stream, text: &[u8], time: Duration, out: &mut Vec<u8>) {
        out.extend_from_slice(br#"{"log":""#);
        let mut is_valid = true;
        for chunk in text.utf8_chunks() {
            escape(chunk.valid().as_bytes(), out);
            for _ in chunk.invalid() {
                out.extend_from_slice(br"\ufffd");
                is_valid = false;
            }
        }
        out.extend_from_slice(match stream {
            Stream::Stdout => br#"","stream":"stdout""#,
            Stream::Stderr => br#"","stream":"stderr""#,
        });
        if !self.attributes.is_empty() {
            out.extend_from_slice(br#","attrs":"#);
            out.extend_from_slice(&self.attributes);
        }
        out.extend_from_slice(br#","time":""#);
        self.append_time(time, out);
        if !is_valid {
            out.extend_from_slice(br#"","bytes":""#);
            out.extend_from_slice(STANDARD.encode(text).as_bytes());
        }
        out.extend_from_slice(b"\"}\n");
    }

    fn append_time(&mut self, time: Duration, out: &mut Vec<u8>) {
        let second = time.as_secs();
        if self.second.0 != second {
            self.second = (second, format_seconds(second.cast_signed()));
        }
        let mut fraction = *b".000000000Z";
        let mut nanos = time.subsec_nanos();
        for digit in fraction[1..10].iter_mut().rev() {
            *digit += (nanos % 10) as u8;
            nanos /= 10;
        }
        out.extend_from_slice(&self.second.1);
        out.extend_from_slice(&fraction);
    }
}

/// Escapes what Docker escapes.
fn escape(mut text: &[u8], out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let is_special = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\' | b'<' | b'>' | b'&');
    while let Some(at) = text.iter().position(is_special) {
        out.extend_from_slice(&text[..at]);
        match text[at] {
            b'\n' => out.extend_from_slice(br"\n"),
            b'\r' => out.extend_from_slice(br"\r"),
            byte @ (b'"' | b'\\') => out.extend_from_slice(&[b'\\', byte]),
            byte => {
                let high = DIGITS[usize::from(byte >> 4)];
                let low = DIGITS[usize::from(byte & 15)];
                out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}

#[test]
fn a_record_has_dockers_fields_in_dockers_order() {
    let mut out = Vec::new();
    let time = Duration::new(1_767_323_045, 120);
    let mut encoder = Encoder::new(br#"{"tag":"web"}"#.to_vec());
    encoder.encode(Stream::Stderr, "<\"ö\t\n".as_bytes(), time, &mut out);
    Encoder::new(Vec::new()).encode(Stream::Stdout, b"caf\xe9", time, &mut out);
    assert_eq!(
        String::from_utf8(out).unwrap(),
        r#"{"log":"\u003c\"ö\u0009\n","stream":"stderr","attrs":{"tag":"web"},"time":"2026-01-02T03:04:05.000000120Z"}
{"log":"caf\ufffd","stream":"stdout","time":"2026-01-02T03:04:05.000000120Z","bytes":"Y2Fm6Q=="}
"#
    );
}
