//! Works out and checks the `daemon.json` that `pontoon node set` gives a node.

use std::io::Write as _;

use anyhow::{Context as _, Result, bail, ensure};
use install::SettingChanges;
use install::host::{Edit, read_settings};
use serde_json::Value;

use super::dockerd::{unit_file, unit_settings};
use super::{CONFIG_FILES, Settings, unit};

/// With another value, the daemon would come back without its containers or its settings.
const FIXED_KEYS: [&str; 4] = ["config-file", "data-root", "exec-root", "graph"];

/// Returns `None` if the file has these values already. Fails if the daemon would not start with them, or would ignore one.
pub fn plan(changes: &SettingChanges) -> Result<Option<Edit>> {
    let former = unit_settings()?;
    let (path, hides_dockers_file) = unit_file();
    let present = read_settings(&path)?;
    let mut keys = present.clone();
    for (key, value) in changes {
        ensure!(
            !FIXED_KEYS.contains(&key.as_str()),
            "{key} cannot be changed by a restart: the daemon would lose its containers"
        );
        match value {
            Some(value) => keys.insert(key.clone(), value.clone()),
            None => keys.remove(key),
        };
    }
    if keys == present {
        return Ok(None);
    }
    ensure!(
        !keys.is_empty() || !hides_dockers_file,
        "{} would be empty, so the settings in {} would apply: keep all settings in one file",
        path.display(),
        CONFIG_FILES[1]
    );
    let text = format!("{:#}\n", Value::from(keys));
    let new = read_as_file(&text).context("the daemon would not start with the new settings")?;
    new.check_files()?;
    let mut warnings = new.warnings.iter();
    let is_about_a_change = |warning: &&String| {
        !former.warnings.contains(warning) && changes.keys().any(|key| warning.contains(key))
    };
    if let Some(warning) = warnings.find(is_about_a_change) {
        bail!("{warning}");
    }
    Ok(Some(Edit { path, text }))
}

/// Reads the unit's flags together with this text, in place of its file.
fn read_as_file(text: &str) -> Result<Settings> {
    let mut file = tempfile::Builder::new().suffix("-daemon.json").tempfile()?;
    file.write_all(text.as_bytes())?;
    let mut flags = vec![format!("--config-file={}", file.path().display())];
    let mut own = unit::flags().into_iter();
    while let Some(flag) = own.next() {
        if flag == "--config-file" {
            own.next();
        } else if !flag.starts_with("--config-file=") {
            flags.push(flag);
        }
    }
    Settings::with_flags(flags.iter().map(String::as_str))
}
