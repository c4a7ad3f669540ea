//! Finds the program or package for a host's architecture.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use sha2::{Digest as _, Sha256};
use subprocess::Call;
use tokio::sync::OnceCell;

use crate::host::{OWN_PROGRAM, runc};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub struct Program {
    pub bytes: Vec<u8>,
    pub digest: String,
}

impl Program {
    fn new(bytes: Vec<u8>) -> Self {
        Self {
            digest: hex::encode(Sha256::digest(&bytes)),
            bytes,
        }
    }
}

/// The files of this release for one architecture.
pub struct Platform {
    /// The architecture's name for the kernel and rpm.
    machine: &'static str,
    /// Its name for Docker and Debian.
    name: &'static str,
    dir: Option<PathBuf>,
    program: OnceCell<Program>,
    runc: OnceCell<Option<Program>>,
}

pub struct Release([Platform; 2]);

impl Release {
    /// `dir` has the files of `make dist`. Without it, there is only the running program.
    pub fn new(dir: Option<PathBuf>) -> Result<Self> {
        if let Some(dir) = &dir {
            let entries =
                std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
            ensure!(
                entries
                    .flatten()
                    .any(|entry| entry.file_name().to_string_lossy().contains(VERSION)),
                "{} has no file of Pontoon {VERSION}: for another release, run that release's binary",
                dir.display()
            );
        }
        let platform = |machine, name| Platform {
            machine,
            name,
            dir: dir.clone(),
            program: OnceCell::new(),
            runc: OnceCell::new(),
        };
        Ok(Self([
            platform("x86_64", "amd64"),
            platform("aarch64", "arm64"),
        ]))
    }

    pub(super) fn platform(&self, uname: &str) -> Result<&Platform> {
        let found = self
            .0
            .iter()
            .find(|platform| uname.strip_prefix("Linux ") == Some(platform.machine));
        found.with_context(|| {
            format!("this host is {uname}: Pontoon needs Linux on x86_64 or aarch64")
        })
    }
}

impl Platform {
    fn file(&self, name: &str) -> Result<PathBuf> {
        let Some(dir) = &self.dir else {
            bail!("this host needs {name}: name its directory with --from");
        };
        let file = dir.join(name);
        ensure!(
            file.is_file(),
            "this host needs {name}, which is not in {}",
            dir.display()
        );
        Ok(file)
    }

    pub fn package(&self, format: &str) -> Result<PathBuf> {
        if format == "rpm" {
            return self.file(&format!("pontoon-{VERSION}-1.{}.rpm", self.machine));
        }
        self.file(&format!("pontoon_{VERSION}_{}.deb", self.name))
    }

    pub async fn program(&self) -> Result<&Program> {
        let load = async || {
            let bytes = match self.archive()? {
                Some(archive) => self.unpack(&archive, "pontoon").await?,
                None => std::fs::read(OWN_PROGRAM)?,
            };
            Ok(Program::new(bytes))
        };
        self.program.get_or_try_init(load).await
    }

    /// Returns the release's runc. A program that was built from source has none.
    pub async fn runc(&self) -> Result<Option<&Program>> {
        let load = async || -> Result<_> {
            let bytes = match (self.archive()?, runc::beside_program()?) {
                (Some(archive), _) => self.unpack(&archive, runc::IN_ARCHIVE).await.ok(),
                (None, None) => engine::own_runc().map(std::fs::read).transpose()?,
                (None, unpacked) => unpacked,
            };
            Ok(bytes.map(Program::new))
        };
        Ok(self.runc.get_or_try_init(load).await?.as_ref())
    }

    fn folder_in_archive(&self) -> String {
        format!("pontoon-{VERSION}-linux-{}", self.name)
    }

    /// Returns `None` if the running program has to stand in for the archive.
    fn archive(&self) -> Result<Option<PathBuf>> {
        match self.file(&format!("{}.tar.gz", self.folder_in_archive())) {
            Err(_) if self.machine == std::env::consts::ARCH => Ok(None),
            // tar takes a relative path with a colon for another host.
            archive => Ok(Some(std::path::absolute(archive?)?)),
        }
    }

    async fn unpack(&self, archive: &Path, file: &str) -> Result<Vec<u8>> {
        let mut tar = Command::new("tar");
        tar.arg("-xzOf")
            .arg(archive)
            .arg(format!("{}/{file}", self.folder_in_archive()));
        let output = Call::new(tar, Duration::from_secs(300))
            .max_output_mib(512)
            .output()
            .await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "cannot unpack {}: {}",
            archive.display(),
            errors.trim()
        );
        Ok(output.stdout)
    }
}
