//! Writes flows as JSON lines to a file that is rotated by size.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Arg, ArgMatches, value_parser};
use disk::Survives;
use engine_types::traffic::Flow;

pub fn args() -> [Arg; 3] {
    let limit = |name: &'static str| Arg::new(name).long(name).requires("output");
    [
        Arg::new("output")
            .long("output")
            .short('o')
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .conflicts_with("format")
            .help("Append JSON lines to this file, and rotate it to FILE.1, FILE.2 and so on"),
        limit("max-size")
            .value_name("SIZE")
            .value_parser(size)
            .default_value("10m")
            .help("Size at which the file is rotated"),
        limit("max-file")
            .value_name("NUMBER")
            .value_parser(value_parser!(u16).range(1..=1000))
            .default_value("5")
            .help("Number of files to keep, including the current one"),
    ]
}

fn size(text: &str) -> Result<u64, &'static str> {
    match engine::parse_size(text) {
        Ok(size @ 1024..) => Ok(size.unsigned_abs()),
        _ => Err("want a size of at least 1k, such as 10m"),
    }
}

pub struct LogFile {
    path: PathBuf,
    max_size: u64,
    max_files: u16,
}

impl LogFile {
    /// Returns `None` without `--output`.
    pub fn from_flags(matches: &ArgMatches) -> Option<Self> {
        Some(Self {
            path: matches.get_one::<PathBuf>("output")?.clone(),
            max_size: *matches.get_one("max-size")?,
            max_files: *matches.get_one("max-file")?,
        })
    }

    pub fn append(&self, flows: &[Flow]) -> Result<()> {
        self.write(flows)
            .with_context(|| format!("cannot write flows to {}", self.path.display()))
    }

    fn write(&self, flows: &[Flow]) -> io::Result<()> {
        let mut file = self.open()?;
        let mut size = file.metadata()?.len();
        for flow in flows {
            let line = serde_json::to_string(flow)? + "\n";
            if size > 0 && size + line.len() as u64 > self.max_size {
                self.rotate()?;
                file = self.open()?;
                size = 0;
            }
            if let Err(error) = file.write_all(line.as_bytes()) {
                // On a full disk, half a line would also spoil the next line that is appended.
                file.set_len(size)?;
                return Err(error);
            }
            size += line.len() as u64;
        }
        Ok(())
    }

    fn open(&self) -> io::Result<File> {
        // Rotation would rename a device or a link, such as /dev/stdout.
        if self
            .path
            .symlink_metadata()
            .is_ok_and(|found| !found.is_file())
        {
            return Err(io::Error::other(
                "only a regular file can be rotated: use --format json for a pipe",
            ));
        }
        File::options()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(&self.path)
    }

    fn rotate(&self) -> io::Result<()> {
        disk::remove_file(&self.numbered(self.max_files - 1), Survives::Crash)?;
        for number in (1..self.max_files).rev() {
            let newer = self.numbered(number - 1);
            if newer.try_exists()? {
                disk::rename(&newer, &self.numbered(number), Survives::Crash)?;
            }
        }
        Ok(())
    }

    fn numbered(&self, number: u16) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        if number > 0 {
            path.push(format!(".{number}"));
        }
        path.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_lines_whole_and_in_order() {
        let flows = [1, 2, 3, 4, 5, 6, 7].map(|port| {
            let mut flow = Flow::default();
            flow.key.port = port;
            flow
        });
        let lines = flows
            .each_ref()
            .map(|flow| serde_json::to_string(flow).unwrap() + "\n");
        for (max_files, first) in [(1, 6), (3, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let log = LogFile {
                path: dir.path().join("flows.json"),
                max_size: 2 * lines[0].len() as u64,
                max_files,
            };
            log.append(&flows[..3]).unwrap();
            log.append(&flows[3..]).unwrap();
            let read = |number| std::fs::read_to_string(log.numbered(number)).ok();
            let kept: String = (0..9).rev().filter_map(read).collect();
            assert_eq!(kept, lines[first..].concat());
        }
    }
}
