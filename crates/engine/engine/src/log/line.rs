//! The records of a log: the monitor's [JSON](monitor::record), and the CRI format of conmon, such as
//! `2026-01-01T00:00:00.000000000+00:00 stdout F text`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::streams::StdStream;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub time: &'a str,
    pub stream: StdStream,
    /// The line of output ends with a newline.
    pub complete: bool,
    /// The stream's next record continues the line. The last line of a run may be neither.
    pub is_continued: bool,
    /// Without the newline.
    pub text: Cow<'a, [u8]>,
}

#[derive(Deserialize)]
struct Json<'a> {
    log: String,
    stream: &'a str,
    time: &'a str,
    bytes: Option<&'a str>,
}

/// Parses a line, given without its newline. `None` if it is no log record.
pub fn parse(line: &[u8]) -> Option<Line<'_>> {
    match line.first()? {
        b'{' => parse_json(line),
        // A power cut leaves zeros in front of the next record.
        0 => parse_json(line.rsplit(|byte| *byte == 0).next()?),
        _ => parse_cri(line),
    }
}

fn parse_stream(name: &[u8]) -> Option<StdStream> {
    match name {
        b"stdout" => Some(StdStream::Stdout),
        b"stderr" => Some(StdStream::Stderr),
        _ => None,
    }
}

fn parse_json(line: &[u8]) -> Option<Line<'_>> {
    let record: Json<'_> = serde_json::from_slice(line).ok()?;
    let mut text = match record.bytes {
        Some(bytes) => STANDARD.decode(bytes).ok()?,
        None => record.log.into_bytes(),
    };
    let complete = text.pop_if(|last| *last == b'\n').is_some();
    Some(Line {
        time: record.time,
        stream: parse_stream(record.stream.as_bytes())?,
        complete,
        is_continued: !complete && text.len() >= monitor::record::SHORTEST_PART,
        text: text.into(),
    })
}

fn parse_cri(line: &[u8]) -> Option<Line<'_>> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = parse_stream(parts.next()?)?;
    let complete = match parts.next()? {
        b"F" => true,
        b"P" => false,
        _ => return None,
    };
    Some(Line {
        time,
        stream,
        complete,
        is_continued: !complete,
        text: parts.next().unwrap_or_default().into(),
    })
}

impl Line<'_> {
    pub fn timestamp(&self) -> Option<jiff::Timestamp> {
        self.time.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use monitor::record::{Encoder, Stream};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_conmons_records() {
        let line = parse(b"2026-01-01T00:00:00.5+00:00 stderr P two words ").unwrap();
        assert_eq!(line.stream, StdStream::Stderr);
        assert!(!line.complete);
        assert_eq!(*line.text, *b"two words ");
        assert!(line.timestamp().is_some());
        assert_eq!(*parse(b"t stdout F ").unwrap().text, *b"");
        assert_eq!(*parse(b"t stdout F {\xff").unwrap().text, *b"{\xff");
        assert_eq!(parse(b"t stdout X a"), None);
        assert_eq!(parse(b"t stdin F a"), None);
        assert_eq!(parse(b"nonsense"), None);
    }

    proptest! {
        #[test]
        fn never_panics(line in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&line).map(|line| line.timestamp());
        }

        #[test]
        fn the_monitors_records_keep_every_byte(text: Vec<u8>, seconds in 0..1_u64 << 32, nanos in 0..1_000_000_000_u32) {
            let time = Duration::new(seconds, nanos);
            let mut record = Vec::new();
            Encoder::new(br#"{"a":"b"}"#.to_vec()).encode(Stream::Stderr, &text, time, &mut record);
            let line = parse(record.strip_suffix(b"\n").unwrap()).unwrap();
            prop_assert_eq!(line.stream, StdStream::Stderr);
            prop_assert_eq!(line.timestamp().unwrap().as_duration().unsigned_abs(), time);
            prop_assert_eq!(line.complete, text.ends_with(b"\n"));
            prop_assert_eq!(&*line.text, text.trim_suffix(b"\n"));
        }
    }
}
