//! The settings by which an upgrade or a move from Docker keeps a former behaviour, where a new default could cut a working site off.
//!
//! They are in the data root, as keys of `daemon.json`. A flag or a key in that file overrides them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use disk::Survives;
use serde_json::Value;

use super::file;
use super::options::Options;

/// The keys that may be kept, each with what it costs.
const RISKS: [(&str, &str); 5] = [
    ("apparmor-profile", "containers get no AppArmor profile"),
    (
        "default-runtime",
        "containers may get a runc with known escapes",
    ),
    ("dns", "containers ask Google's name servers"),
    (
        "firewall-policy",
        "published ports pass the host's firewall",
    ),
    ("ingress-ip", "the ports of services ignore the setting ip"),
];
const FORMAT_KEY: &str = "pontoon_format";
const FORMAT: u64 = 1;

pub fn path(data_root: &Path) -> PathBuf {
    data_root.join(migrate::KEPT_SETTINGS)
}

/// Adds the kept settings that the user has not overridden, and describes each for `pontoon doctor`.
pub(super) fn merge(options: &mut Options, data_root: &Path) -> Result<Vec<String>> {
    let path = path(data_root);
    let failed = || format!("cannot read {}", path.display());
    let text = match disk::read_text(&path) {
        Ok(text) => text,
        // Only root enters the data root, and only root starts a daemon.
        Err(_) if !path.exists() => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(failed),
    };
    let parse = || -> Result<BTreeMap<String, Value>> {
        Ok(serde_json::from_value(disk::parse_json(&text)?)?)
    };
    let mut kept = parse().with_context(failed)?;
    if let Some(format) = kept.remove(FORMAT_KEY)
        && format != FORMAT
    {
        bail!(
            "{} has format {format}: upgrade to the version that wrote it",
            path.display()
        );
    }
    let mut descriptions = Vec::new();
    for (key, value) in kept {
        let Some((key, risk)) = RISKS.into_iter().find(|(known, _)| *known == key) else {
            bail!(
                "{} has the key {key:?}: move it to daemon.json",
                path.display()
            );
        };
        if !options.is_set(key) {
            let values = file::as_flag_values(key, &value, &mut Vec::new()).with_context(failed)?;
            options.0.insert(key, values);
            descriptions.push(format!(
                "{risk}, because an upgrade or a move has kept {key}={value}"
            ));
        }
    }
    Ok(descriptions)
}

/// Returns the keys that may be kept, and to which the user has given a value.
pub(super) fn given_keys(options: &Options) -> Vec<&'static str> {
    let keys = RISKS.into_iter().map(|(key, _)| key);
    keys.filter(|key| options.non_empty(key).is_some())
        .collect()
}

pub fn write(path: &Path, mut kept: BTreeMap<&str, Value>) -> Result<()> {
    kept.insert(FORMAT_KEY, FORMAT.into());
    let text = serde_json::to_string_pretty(&kept)? + "\n";
    let written = disk::replace_file(path, text.as_bytes(), 0o600, Survives::PowerCut);
    written.with_context(|| format!("cannot write {}", path.display()))
}
