//! Finds the program or package for a host's architecture.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use sha2::{Digest as _, Sha256};
use subprocess::Call;
use tokio::sync::OnceCell;

use crate::host::OWN_PROGRAM;

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub struct Program {
    pub bytes: Vec<u8>,
    pub digest: String,
}

/// The files of this release for one architecture.
pub struct Platform {
    /// The architecture's name for the kernel and rpm.
    machine: &'static str,
    /// Its name for Docker and Debian.
    name: &'static str,
    dir: Option<PathBuf>,
    program: OnceCell<Program>,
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
                "{} has no file of Pontoon {VERSION}: for another release, run that release's program",
                dir.display()
            );
        }
        let platform = |machine, name| Platform {
            machine,
            name,
            dir: dir.clone(),
            program: OnceCell::new(),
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
            bail!("this host needs {name}: name its folder with --from");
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
            let bytes = self.read_program().await?;
            Ok(Program {
                digest: hex::encode(Sha256::digest(&bytes)),
                bytes,
            })
        };
        self.program.get_or_try_init(load).await
    }

    async fn read_program(&self) -> Result<Vec<u8>> {
        let name = format!("pontoon-{VERSION}-linux-{}", self.name);
        let archive = match self.file(&format!("{name}.tar.gz")) {
            Err(_) if self.machine == std::env::consts::ARCH => {
                return Ok(std::fs::read(OWN_PROGRAM)?);
            }
            // tar takes a relative path with a colon for another host.
            archive => std::path::absolute(archive?)?,
        };
        let mut tar = Command::new("tar");
        tar.arg("-xzOf")
            .arg(&archive)
            .arg(format!("{name}/pontoon"));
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
