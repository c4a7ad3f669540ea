//! Reads the context that the docker CLI would use.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// A command stays with one daemon, whatever `docker context use` does meanwhile.
pub(crate) static FOLLOWED: OnceLock<Context> = OnceLock::new();

pub struct Context {
    pub name: String,
    pub host: String,
    /// The folder with `ca.pem`, and perhaps `cert.pem` and `key.pem`.
    pub(crate) certificates: Option<PathBuf>,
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

/// Returns the current context, whose certificates are used from now on. It is `None` for `default`, which is the local daemon.
pub fn follow() -> Result<Option<&'static Context>> {
    let named = std::env::var("DOCKER_CONTEXT").unwrap_or_default();
    let context = read(&config_dir(), &named)?;
    Ok(context.map(|context| FOLLOWED.get_or_init(|| context)))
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
    let endpoint = &meta["Endpoints"]["docker"];
    ensure!(
        endpoint["SkipTLSVerify"] != true,
        "Docker's context {name:?} does not verify its daemon's certificate: create it with ca=FILE instead"
    );
    let host = endpoint["Host"].as_str();
    let host =
        host.with_context(|| format!("Docker has no context {name:?}: see docker context ls"))?;
    let certificates = dir.join(format!("contexts/tls/{id}/docker"));
    Ok(Some(Context {
        name: name.into(),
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
