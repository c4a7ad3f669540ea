//! Compares what an earlier release has shown with what this program shows, line by line.
//! `changed-results.txt` lists the lines that may be missing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The commit of the release that `scripts/with-release` or `scripts/promise-test` has built.
pub fn release() -> String {
    std::env::var("PONTOON_RELEASE").unwrap()
}

pub fn release_tree() -> PathBuf {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/releases");
    releases.join(release())
}

pub fn earlier_release() -> PathBuf {
    release_tree().join("target/debug/pontoon")
}

/// The lines that one release has shown of one subject.
pub struct Promise {
    pub lines: BTreeSet<String>,
    /// Lines that contain one of these texts have to be missing.
    changed: Vec<String>,
}

impl Promise {
    pub fn new(release: &str, subject: &str, lines: BTreeSet<String>) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/changed-results.txt");
        let list = std::fs::read_to_string(path).unwrap();
        let prefix = format!("{release} | {subject} | ");
        let entries = list.lines().filter_map(|line| line.strip_prefix(&prefix));
        let changed = entries.map(|entry| entry.split_once(" | ").unwrap().0.to_owned());
        Self {
            lines,
            changed: changed.collect(),
        }
    }

    /// Fails if an entry of the list names none of the lines.
    pub fn assert_entries_apply(&self) {
        for text in &self.changed {
            let applies = self.lines.iter().any(|line| line.contains(text));
            assert!(applies, "listed, but the release did not show it: {text}");
        }
    }

    /// Lists the lines that are missing without an entry, or present in spite of one. New lines do not count.
    pub fn breaks(&self, now: &BTreeSet<String>) -> Vec<String> {
        let mut breaks = Vec::new();
        for line in &self.lines {
            let is_listed = self.changed.iter().any(|text| line.contains(text));
            if is_listed && now.contains(line) {
                breaks.push(format!("listed, but still there: {line}"));
            } else if !is_listed && !now.contains(line) {
                breaks.push(format!("missing: {line}"));
            }
        }
        breaks
    }

    /// Compares a subject that has only this one set of lines.
    pub fn assert_kept(&self, now: &BTreeSet<String>) {
        self.assert_entries_apply();
        let breaks = self.breaks(now);
        assert!(breaks.is_empty(), "{}", breaks.join("\n"));
    }
}
