//! Reads the context that the docker CLI would use.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use trust::Servers;

/// A command stays with one daemon, whatever `docker context use` does meanwhile.
pub(crate) static FOLLOWED: OnceLock<Context> = OnceLock::new();

pub struct Context {
    pub name: String,
    pub host: String,
    pub(crate) tls: Option<Tls>,
}

#[derive(Clone)]
pub(crate) struct Tls {
    pub servers: Servers,
    /// The folder that may have `cert.pem` and `key.pem`.
    pub certificates: PathBuf,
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
    let host = endpoint["Host"].as_str();
    let host =
        host.with_context(|| format!("Docker has no context {name:?}: see docker context ls"))?;
    let certificates = dir.join(format!("contexts/tls/{id}/docker"));
    let ca = certificates.join("ca.pem");
    let skips_verification = endpoint["SkipTLSVerify"] == true;
    let servers = if skips_verification {
        Servers::Any
    } else if ca.exists() {
        Servers::InFiles(vec![ca])
    } else {
        Servers::InFilesOrSystem(Vec::new())
    };
    let has_tls = skips_verification || certificates.exists();
    Ok(Some(Context {
        name: name.into(),
        host: host.into(),
        tls: has_tls.then_some(Tls {
            servers,
            certificates,
        }),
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
