//! Copies a container's log for Pontoon, and appends the new lines to Docker's on the way back.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::log_formats::{Format, is_compressed};
use crate::docker::Container;
use crate::folders::create_dir;

/// The length of a record that a crash may have torn. A longer rest is not ours to cut off.
const TORN_RECORD: u64 = 128 << 10;

fn format_of(container: &Container) -> Format {
    if container.host_config.log_config.r#type == "local" {
        Format::Local
    } else {
        Format::Json
    }
}

/// Counts the bytes that are written to it.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An upper limit for the space that [`to_pontoon`] takes.
pub fn space_at_pontoon(container: &Container) -> Result<u64> {
    let mut bytes = 0;
    for path in container.logs()? {
        // A running container may have rotated the file away.
        let Ok(file) = path.metadata() else {
            continue;
        };
        let mut size = Counter(0);
        if format_of(container) == Format::Json {
            size.0 = file.len();
        } else if is_compressed(&path) {
            size.0 = 2 * file.len();
        } else {
            disk::found(convert(&path, &mut size))?;
        }
        bytes += size.0.max(file.blksize());
    }
    Ok(bytes)
}

pub fn space_at_docker(from: &Path, container: &Container) -> Result<u64> {
    let mut counter = Counter(0);
    write_new_lines(from, container, &mut counter)?;
    Ok(counter.0)
}

/// Docker's current file becomes `to`. The files of `json-file` keep every byte, by which log shippers may know them.
pub fn to_pontoon(container: &Container, to: &Path) -> Result<()> {
    let mut paths = container.logs()?;
    if let Some(current) = paths.pop_if(|last| container.current_log().as_ref() == Some(last)) {
        copy(container, &current, to)?;
    }
    for (age, path) in (1..).zip(paths.iter().rev()) {
        let suffix = if is_compressed(path) { ".gz" } else { "" };
        copy(
            container,
            path,
            &to.with_added_extension(format!("{age}{suffix}")),
        )?;
    }
    Ok(())
}

fn copy(container: &Container, from: &Path, to: &Path) -> Result<()> {
    let write = || {
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o640)
            .open(to)?;
        if format_of(container) == Format::Json {
            io::copy(&mut File::open(from)?, &mut file)?;
        } else if is_compressed(from) {
            let mut out = GzEncoder::new(&file, Compression::default());
            convert(from, &mut out)?;
            out.finish()?;
        } else {
            convert(from, &mut file)?;
        }
        file.sync_data()
    };
    write().with_context(|| format!("cannot copy {}", from.display()))
}

/// Writes a file of the driver `local` as JSON.
fn convert(from: &Path, out: impl Write) -> io::Result<()> {
    let mut out = BufWriter::new(out);
    Format::Local.read(from, |line| Format::Json.write(&line, &mut out))?;
    out.flush()
}

/// Appends the lines that Docker lacks. After an interruption it goes on behind the last whole record.
pub fn to_docker(from: &Path, container: &Container) -> Result<()> {
    let Some(current) = container.current_log() else {
        return Ok(());
    };
    create_dir(current.parent().unwrap_or(&container.dir), 0o700)?;
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(&current)?;
    let whole = format_of(container).read(&current, |_| Ok(()))?;
    if file.metadata()?.len().saturating_sub(whole) < TORN_RECORD {
        file.set_len(whole)?;
    }
    let mut out = BufWriter::new(&file);
    write_new_lines(from, container, &mut out)?;
    out.flush()?;
    Ok(file.sync_data()?)
}

fn write_new_lines(from: &Path, container: &Container, out: &mut impl Write) -> Result<()> {
    if container.current_log().is_none() {
        return Ok(());
    }
    let format = format_of(container);
    // Docker's newest time, and the number of its lines that have this time.
    let mut newest = None;
    let mut known = 0_u64;
    for path in container.logs()?.iter().rev() {
        format.read(path, |line| {
            if Some(line.time) > newest {
                newest = Some(line.time);
                known = 0;
            }
            known += u64::from(Some(line.time) == newest);
            Ok(())
        })?;
        if newest.is_some() {
            break;
        }
    }
    for path in engine::offline::log_files(from)? {
        let copied = Format::Json.read(&path, |line| {
            if Some(line.time) == newest && known > 0 {
                known -= 1;
            } else if Some(line.time) >= newest {
                format.write(&line, out)?;
            }
            Ok(())
        });
        // A running container may have rotated the file away.
        if path.exists() {
            copied?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::log_formats::Line;
    use super::*;

    fn lines() -> impl Strategy<Value = Vec<Line>> {
        let line =
            (0..4_i64, any::<bool>(), "[a-z\"ö ]{1,9}\n?").prop_map(|(second, is_stderr, text)| {
                Line {
                    time: jiff::Timestamp::from_second(1_700_000_000 + second).unwrap(),
                    is_stderr,
                    text: text.into_bytes(),
                }
            });
        prop::collection::vec(line, 1..12).prop_map(|mut lines| {
            lines.sort_by_key(|line| line.time);
            lines
        })
    }

    fn encode(format: Format, lines: &[Line]) -> Vec<u8> {
        let mut bytes = Vec::new();
        lines
            .iter()
            .for_each(|line| format.write(line, &mut bytes).unwrap());
        bytes
    }

    #[test]
    fn local_records_behind_a_torn_one_are_read() {
        let line = |text: &str| Line {
            time: jiff::Timestamp::UNIX_EPOCH,
            is_stderr: false,
            text: text.into(),
        };
        let lines = [line("after\n"), line("the crash\n")];
        let torn = encode(Format::Local, &[line("a line that is torn\n")]);
        let file = tempfile::NamedTempFile::new().unwrap();
        for cut in 0..torn.len() {
            let bytes = [&torn[..cut], &[0; 5], &encode(Format::Local, &lines)].concat();
            std::fs::write(&file, &bytes).unwrap();
            let mut found = Vec::new();
            let length = Format::Local.read(file.path(), |line| {
                found.push(line);
                Ok(())
            });
            assert_eq!(length.unwrap(), bytes.len() as u64);
            assert_eq!(found, lines, "{cut}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_log_that_is_torn_anywhere_gets_each_missing_line_once(
            lines in lines(),
            driver in "json-file|local",
            cut: prop::sample::Index,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut container = Container { dir: dir.path().into(), ..Container::default() };
            container.host_config.log_config.r#type = driver;
            let dockers = container.current_log().unwrap();
            let pontoons = dir.path().join("output.json");
            let whole = encode(format_of(&container), &lines);
            std::fs::create_dir_all(dockers.parent().unwrap()).unwrap();
            std::fs::write(&dockers, &whole).unwrap();
            to_pontoon(&container, &pontoons).unwrap();
            prop_assert_eq!(std::fs::read(&pontoons).unwrap(), encode(Format::Json, &lines));

            std::fs::write(&dockers, &whole[..cut.index(whole.len() + 1)]).unwrap();
            to_docker(&pontoons, &container).unwrap();
            prop_assert_eq!(std::fs::read(&dockers).unwrap(), whole);
        }
    }
}
