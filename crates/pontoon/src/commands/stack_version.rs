//! Copies a stack file's `version` into a suggested policy.
//!
//! `docker stack deploy` refuses files whose versions differ, and takes a missing version for its
//! newest. So no line fits all files, and the daemon is never told which version was deployed.

use anyhow::{Context as _, Result, ensure};

const UNKNOWN: &str =
    "# If the stack file has a version, repeat it here, or use suggest -c FILE.\n";

/// Returns the line that fits the file at `path`, or else the file that is named like the stack.
pub fn version_line(path: Option<&String>, stack: Option<&String>) -> Result<String> {
    let read = |path: &str| parse(&disk::read_text(path)?);
    if let Some(path) = path {
        return read(path).with_context(|| format!("cannot read the version of {path}"));
    }
    let found = ["yml", "yaml"]
        .iter()
        .find_map(|extension| read(&format!("{}.{extension}", stack?)).ok());
    Ok(found.unwrap_or_else(|| UNKNOWN.into()))
}

/// Returns the line with the version, or nothing if the file has no version.
fn parse(text: &str) -> Result<String> {
    let mut text = text.to_owned();
    // JSON with one key on each line reads like YAML.
    if let Ok(json) = serde_json::from_str::<serde_json::Value>(&text) {
        text = format!("{json:#}");
    }
    let lines = text.split(['\r', '\n']);
    let entries = Vec::from_iter(lines.filter_map(|line| line.split('#').next()?.split_once(':')));
    let indent = |key: &str| key.len() - key.trim_start().len();
    let top = entries.first().map_or(0, |(key, _)| indent(key));
    let is_padding = |c: char| c.is_whitespace() || "\"',".contains(c);
    let get = |name: &str| {
        let (_, value) = entries
            .iter()
            .find(|(key, _)| indent(key) == top && key.trim_matches(is_padding) == name)?;
        Some(value.trim_matches(is_padding))
    };
    let Some(version) = get("version") else {
        ensure!(
            get("services").is_some(),
            "no line begins with \"version:\" or \"services:\": name a stack file, or copy its version by hand"
        );
        return Ok(String::new());
    };
    ensure!(
        version.chars().all(|c| c.is_ascii_digit() || c == '.'),
        "{version:?} is not a number like 3.8"
    );
    Ok(format!("version: \"{version}\"\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_version_at_the_top_level_is_copied() {
        for text in [
            "version: '3.3'\r\nservices:",
            "services:\rversion:\u{a0}3.3\r",
            "---\n# version: 2\n  x-a:\n    version: 1\n  \"version\" : \"3.3\" # old",
            r#"{"services": {}, "version": "3.3"}"#,
            "{\n \"version\": \"3.3\",\n}",
        ] {
            assert_eq!(parse(text).unwrap(), "version: \"3.3\"\n", "{text}");
        }
        assert_eq!(parse("services:\n  version:\n    image: a").unwrap(), "");
    }

    #[test]
    fn unreadable_version_is_an_error() {
        for text in ["", "{version: '3.3', services: {}}", "version: *alias"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
