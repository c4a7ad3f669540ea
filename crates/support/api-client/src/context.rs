//! Reads the context that the docker CLI would use.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

#[derive(Debug, PartialEq)]
pub struct Context {
    pub host: String,
    /// The folder with `ca.pem`, `cert.pem` and `key.pem`.
    pub certificates: Option<PathBuf>,
}

pub(crate) fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

pub(crate) fn config_dir() -> PathBuf {
    let home = variable("HOME").unwrap_or_else(|| "/root".into());
    variable("DOCKER_CONFIG").unwrap_or_else(|| home.join(".docker"))
}

/// Returns `None` for the context `default`, which is the local daemon.
pub fn current() -> Result<Option<Context>> {
    let named = std::env::var("DOCKER_CONTEXT").unwrap_or_default();
    read(&config_dir(), &named)
}

fn read(dir: &Path, named: &str) -> Result<Option<Context>> {
    let config;
    let mut name = named;
    if name.is_empty() {
        config = read_json(&dir.join("config.json"))?;
        name = config["currentContext"].as_str().unwrap_or_default();
    }
    if ["", "default"].contains(&name) {
        return Ok(None);
    }
    let id = hex::encode(Sha256::digest(name));
    let meta = read_json(&dir.join(format!("contexts/meta/{id}/meta.json")))?;
    let host = meta["Endpoints"]["docker"]["Host"].as_str();
    let host =
        host.with_context(|| format!("Docker has no context {name:?}: see docker context ls"))?;
    let certificates = dir.join(format!("contexts/tls/{id}/docker"));
    Ok(Some(Context {
        host: host.into(),
        certificates: certificates.exists().then_some(certificates),
    }))
}

/// A file that is missing or empty counts as `null`.
fn read_json(path: &Path) -> Result<Value> {
    let failed = || format!("cannot read {}", path.display());
    let text = match disk::read_text(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.with_context(failed)?,
    };
    if text.trim().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(&text).with_context(failed)
}
