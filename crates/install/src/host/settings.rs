//! Reads and changes a host's `daemon.json`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::{Map, Value};

use super::files::File;
use super::steps::Step;

/// The new text of the file.
pub struct Edit {
    pub path: PathBuf,
    pub text: String,
}

impl Edit {
    pub(crate) fn steps(self) -> [Step; 2] {
        let file = File::edited(&self.path, self.text);
        [Step::Write(vec![file]), Step::Restart]
    }
}

/// A missing or empty file has no settings.
pub fn read_settings(file: &Path) -> Result<Map<String, Value>> {
    let failed = || format!("cannot read {}", file.display());
    let text = disk::found(disk::read_text(file)).with_context(failed)?;
    let Some(text) = text.filter(|text| !text.trim().is_empty()) else {
        return Ok(Map::new());
    };
    disk::parse_json(&text)
        .and_then(serde_json::from_value)
        .with_context(failed)
}
