//! The files of an installation. The packages are built from the same list.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use disk::Survives;

pub const PREFIX: &str = "/usr/local";
pub const PROGRAM: &str = "/usr/local/bin/pontoon";
pub const OWN_PROGRAM: &str = "/proc/self/exe";

const SERVICE: &str = include_str!("../../../../packaging/host/pontoon.service");
const SOCKET: &str = include_str!("../../../../packaging/host/pontoon.socket");
const SCOPE: &str = include_str!("../../../../packaging/host/scope.conf");
const FLAGS: &str = include_str!("../../../../packaging/host/pontoon.default");

/// Manual pages and completions, by their paths below `share`.
pub type Manual = Vec<(String, Vec<u8>)>;

pub struct File {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
    mode: u32,
    /// The ids of its user and group, unless they are root's.
    owner: Option<(u32, u32)>,
}

impl File {
    pub fn secret(path: &str, text: &str) -> Self {
        Self {
            mode: 0o600,
            ..Self::text(path, text)
        }
    }

    pub fn text(path: impl Into<PathBuf>, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            path: path.into(),
            bytes: bytes.into(),
            mode: 0o644,
            owner: None,
        }
    }

    /// New text for a file of the administrator's, which keeps its mode, its owner and the link that leads to it.
    pub fn edited(path: &Path, text: String) -> Self {
        let mut file = Self::text(disk::resolve(path).components().as_path(), text);
        if let Ok(former) = path.metadata() {
            file.mode = former.mode() & 0o777;
            file.owner = Some((former.uid(), former.gid()));
        }
        file
    }

    /// Returns the file that has this one's path now.
    pub fn present(&self) -> Result<Option<Self>> {
        let bytes = disk::found(std::fs::read(&self.path));
        let bytes = bytes.with_context(|| format!("cannot read {}", self.path.display()))?;
        Ok(bytes.map(|bytes| Self {
            path: self.path.clone(),
            bytes,
            ..*self
        }))
    }

    pub fn is_in_place(&self) -> bool {
        std::fs::read(&self.path).is_ok_and(|bytes| bytes == self.bytes)
    }

    pub fn write(&self) -> Result<()> {
        let write = || {
            disk::create_dirs(self.path.parent().unwrap_or(&self.path), 0o755)?;
            disk::replace_file(&self.path, &self.bytes, self.mode, Survives::PowerCut)?;
            let written = self.path.metadata()?;
            match self.owner {
                Some((user, group)) if (user, group) != (written.uid(), written.gid()) => {
                    chown(&self.path, Some(user), Some(group))
                }
                _ => Ok(()),
            }
        };
        write().with_context(|| format!("cannot write {}", self.path.display()))
    }
}

pub fn program(prefix: &str) -> Result<File> {
    Ok(File {
        path: format!("{prefix}/bin/pontoon").into(),
        bytes: std::fs::read(OWN_PROGRAM).context("cannot read this binary")?,
        mode: 0o755,
        owner: None,
    })
}

/// The runc that the release brings.
pub fn runc(bytes: Vec<u8>) -> File {
    File {
        mode: 0o755,
        ..File::text(format!("{PREFIX}/libexec/pontoon/runc"), bytes)
    }
}

pub fn manual(prefix: &str, manual: &Manual) -> Vec<File> {
    let files = manual
        .iter()
        .map(|(path, bytes)| File::text(format!("{prefix}/share/{path}"), bytes.clone()));
    files.collect()
}

pub fn units(prefix: &str) -> [File; 3] {
    let dir = format!("{prefix}/lib/systemd/system");
    let service = SERVICE.replace("/usr/bin/pontoon", &format!("{prefix}/bin/pontoon"));
    [
        File::text(format!("{dir}/docker-.scope.d/pontoon.conf"), SCOPE),
        File::text(format!("{dir}/pontoon.socket"), SOCKET),
        File::text(format!("{dir}/pontoon.service"), service),
    ]
}

/// The administrator may change this file.
pub fn flags() -> File {
    File::text("/etc/default/pontoon", FLAGS)
}

/// Writes the files of the package `pontoon` below `dir`.
pub fn stage(dir: &Path, pages: &Manual) -> Result<()> {
    let mut files = vec![program("/usr")?, flags()];
    files.extend(units("/usr"));
    files.extend(manual("/usr", pages));
    for mut file in files {
        file.path = dir.join(file.path.strip_prefix("/")?);
        file.write()?;
    }
    Ok(())
}
