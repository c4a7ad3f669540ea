//! What an upgrade has to do on one host.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::release::Platform;
use super::remote::Remote;
use super::terminal::report;
use crate::protocol::{Installed, Request};

pub enum Action {
    Nothing,
    ReplaceProgram,
    InstallPackage { format: String, file: PathBuf },
}

impl Action {
    /// Fails if the host cannot be upgraded.
    pub async fn choose(remote: &mut Remote, platform: &Platform) -> Result<Self> {
        Ok(
            match serde_json::from_value(remote.ask(Request::Inspect).await?)? {
                Installed::Current => Self::Nothing,
                Installed::Program => Self::ReplaceProgram,
                Installed::Package { format } => Self::InstallPackage {
                    file: platform.package(&format)?,
                    format,
                },
            },
        )
    }

    pub async fn apply(&self, remote: &mut Remote) -> Result<()> {
        match self {
            Self::Nothing => report(&remote.name, "has this program already"),
            Self::ReplaceProgram => {
                remote.ask(Request::Upgrade).await?;
            }
            Self::InstallPackage { format, file } => {
                let bytes = std::fs::read(file)
                    .with_context(|| format!("cannot read {}", file.display()))?;
                let request = Request::UpgradePackage {
                    format: format.clone(),
                    length: bytes.len() as u64,
                };
                remote.ask_with(request, &bytes).await?;
            }
        }
        Ok(())
    }
}
