//! Log messages: lines of output, put together from the log's records as Docker would divide them.

use engine_types::Result;
use serde::{Deserialize, Serialize};

use crate::log::line::Line;
use crate::streams::StdStream;

/// Longer lines are sent in parts of this size in bytes.
const PART: usize = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    /// RFC 3339 in the host's time zone, with nanoseconds.
    pub time: String,
    pub stderr: bool,
    pub text: Vec<u8>,
    pub part: Option<Part>,
}

/// Tells which part of a long line a message is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The same for all parts of the line.
    pub id: String,
    /// The first part has 1.
    pub ordinal: u32,
    pub last: bool,
}

impl Message {
    pub fn source(&self) -> &'static str {
        if self.stderr { "stderr" } else { "stdout" }
    }

    pub fn timestamp(&self) -> jiff::Timestamp {
        self.time.parse().unwrap_or_default()
    }
}

/// The lines of stdout and stderr that have no end yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Unfinished([UnfinishedLine; 2]);

#[derive(Debug, Default, Serialize, Deserialize)]
struct UnfinishedLine {
    text: Vec<u8>,
    part: Option<Part>,
    /// The time of its last record. Releases up to 0.5.0 did not store it.
    #[serde(default)]
    time: String,
}

impl Unfinished {
    /// Adds a record, and moves the messages that it completes to `messages`.
    pub fn add(&mut self, record: &Line<'_>, messages: &mut Vec<Message>) -> Result<()> {
        let stderr = record.stream == StdStream::Stderr;
        let line = &mut self.0[usize::from(stderr)];
        line.text.extend_from_slice(&record.text);
        let mut send = |text, part| {
            messages.push(Message {
                time: record.time.to_owned(),
                stderr,
                text,
                part,
            });
        };
        while line.text.len() > PART {
            let rest = line.text.split_off(PART);
            let part = next_part(line.part.take(), false)?;
            send(std::mem::replace(&mut line.text, rest), Some(part.clone()));
            line.part = Some(part);
        }
        if !record.is_continued {
            let part = line.part.take();
            let part = part.map(|part| next_part(Some(part), true)).transpose()?;
            send(std::mem::take(&mut line.text), part);
        } else {
            record.time.clone_into(&mut line.time);
        }
        Ok(())
    }

    /// Completes the lines that an exited container has left without a newline.
    pub fn finish(&mut self, messages: &mut Vec<Message>) -> Result<()> {
        for stream in [StdStream::Stdout, StdStream::Stderr] {
            let line = &mut self.0[usize::from(stream == StdStream::Stderr)];
            let time = std::mem::take(&mut line.time);
            if !line.text.is_empty() && !time.is_empty() {
                let end = Line {
                    time: &time,
                    stream,
                    complete: true,
                    is_continued: false,
                    text: Default::default(),
                };
                self.add(&end, messages)?;
            }
        }
        Ok(())
    }
}

fn next_part(before: Option<Part>, last: bool) -> Result<Part> {
    Ok(match before {
        Some(Part { id, ordinal, .. }) => Part {
            id,
            ordinal: ordinal + 1,
            last,
        },
        None => Part {
            id: engine_types::id::random()?,
            ordinal: 1,
            last,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_joined_to_lines_and_long_lines_divided() {
        let (mut unfinished, mut messages) = (Unfinished::default(), Vec::new());
        let mut add = |stream, complete: bool, text: &[u8]| {
            let record = Line {
                time: "2026-01-01T00:00:00.5+00:00",
                stream,
                complete,
                is_continued: !complete,
                text: text.into(),
            };
            unfinished.add(&record, &mut messages).unwrap();
        };
        add(StdStream::Stdout, false, b"one ");
        add(StdStream::Stderr, true, b"oops");
        add(StdStream::Stdout, true, b"line");
        for _ in 0..5 {
            add(StdStream::Stdout, false, &[b'x'; 8 << 10]);
        }
        add(StdStream::Stdout, true, b"end");
        let texts: Vec<&[u8]> = messages.iter().map(|m| &m.text[..]).collect();
        assert_eq!(texts[..2], [&b"oops"[..], b"one line"]);
        let parts: Vec<_> = messages[2..]
            .iter()
            .map(|m| (m.text.len(), m.part.clone().unwrap()))
            .collect();
        let ordinals: Vec<_> = parts.iter().map(|(n, p)| (*n, p.ordinal, p.last)).collect();
        let last = (8 << 10) + 3;
        assert_eq!(
            ordinals,
            [(PART, 1, false), (PART, 2, false), (last, 3, true)]
        );
        assert!(parts.iter().all(|(_, part)| part.id == parts[0].1.id));
    }
}
