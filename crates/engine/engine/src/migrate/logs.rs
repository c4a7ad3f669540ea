//! Converts logs between Docker's JSON lines and conmon's format.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use serde::{Deserialize, Serialize};

use crate::log::files::LogFiles;
use crate::log::line;
use crate::streams::StdStream;

#[derive(Serialize, Deserialize)]
struct JsonLine {
    /// Ends with a newline, unless the next one continues it.
    log: String,
    stream: String,
    time: String,
}

fn each_line(file: impl Read, mut each: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    BufReader::new(file)
        .split(b'\n')
        .try_for_each(|line| each(&line?))
}

/// Skips lines that a crash or a truncation has damaged, as Docker does.
fn each_json_line(path: &Path, mut each: impl FnMut(JsonLine) -> io::Result<()>) -> io::Result<()> {
    let file = File::open(path)?;
    let file: Box<dyn Read> = match path.extension() {
        Some(gz) if gz == "gz" => Box::new(GzDecoder::new(file)),
        _ => Box::new(file),
    };
    each_line(file, |line| {
        serde_json::from_slice(line).map_or(Ok(()), &mut each)
    })
}

/// `from` has the oldest file first. The last one becomes `to`, the others get numbers.
pub fn from_docker(from: &[PathBuf], to: &Path) -> io::Result<()> {
    for (number, path) in (1..).zip(from) {
        let name = if number == from.len() {
            to.to_owned()
        } else {
            to.with_extension(format!("log.{number}"))
        };
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(name)?;
        let mut out = BufWriter::new(file);
        each_json_line(path, |JsonLine { log, stream, time }| {
            log.split_inclusive('\n')
                .try_for_each(|text| match text.strip_suffix('\n') {
                    Some(text) => writeln!(out, "{time} {stream} F {text}"),
                    None => writeln!(out, "{time} {stream} P {text}"),
                })
        })?;
        out.into_inner()?.sync_data()?;
    }
    Ok(())
}

/// Appends to `current` the lines that are newer than all in Docker's files.
pub fn to_docker(from: &Path, dockers: &[PathBuf], current: &Path) -> io::Result<()> {
    let mut last: Option<jiff::Timestamp> = None;
    for path in dockers.iter().rev() {
        if last.is_none() {
            each_json_line(path, |line| {
                last = last.max(line.time.parse().ok());
                Ok(())
            })?;
        }
    }
    let files = LogFiles::new(from.to_owned());
    files.prepare()?;
    let mut out = BufWriter::new(
        File::options()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(current)?,
    );
    for number in files.numbers()? {
        let Some(log) = files.open(number)? else {
            continue;
        };
        each_line(log.file, |line| {
            let new = line::parse(line).and_then(|line| Some((line, line.timestamp()?)));
            let Some((line, time)) = new.filter(|(_, time)| Some(*time) > last) else {
                return Ok(());
            };
            let end = if line.complete { "\n" } else { "" };
            let line = JsonLine {
                log: format!("{}{end}", String::from_utf8_lossy(line.text)),
                stream: if line.stream == StdStream::Stderr {
                    "stderr"
                } else {
                    "stdout"
                }
                .into(),
                time: time.to_string(),
            };
            writeln!(out, "{}", serde_json::to_string(&line)?)
        })?;
    }
    out.into_inner()?.sync_data()
}
