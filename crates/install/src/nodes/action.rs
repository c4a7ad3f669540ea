//! Chooses and applies the step that upgrades one host, or changes its settings.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::release::Platform;
use super::remote::Remote;
use super::terminal::report;
use crate::protocol::{Installed, Request, SettingChanges};

pub enum Action {
    /// With what the host has already.
    Nothing(&'static str),
    ChangeSettings(SettingChanges),
    ReplaceProgram,
    InstallPackage {
        format: String,
        file: PathBuf,
    },
}

impl Action {
    /// Fails if the host cannot be upgraded.
    pub async fn choose(remote: &mut Remote, platform: &Platform) -> Result<Self> {
        Ok(
            match serde_json::from_value(remote.ask(Request::Inspect).await?)? {
                Installed::Current => Self::Nothing("this binary"),
                Installed::Program => Self::ReplaceProgram,
                Installed::Package { format } => Self::InstallPackage {
                    file: platform.package(&format)?,
                    format,
                },
            },
        )
    }

    /// Fails if the host's daemon would not start with them.
    pub async fn for_settings(remote: &mut Remote, changes: &SettingChanges) -> Result<Self> {
        if remote.ask(Request::CheckSettings(changes.clone())).await? == true {
            return Ok(Self::ChangeSettings(changes.clone()));
        }
        Ok(Self::Nothing("these settings"))
    }

    pub async fn apply(&self, remote: &mut Remote) -> Result<()> {
        match self {
            Self::Nothing(what) => report(&remote.name, &format!("has {what} already")),
            Self::ChangeSettings(changes) => {
                remote.ask(Request::ChangeSettings(changes.clone())).await?;
            }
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
