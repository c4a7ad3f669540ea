//! The last release, for the tests of `make test-all PARTS=upgrade`: its program, its manual, and the breaks since then.

use std::path::{Path, PathBuf};

/// The commit of the release that `scripts/test/with-release` has built.
pub fn commit() -> String {
    std::env::var("PONTOON_RELEASE").unwrap()
}

pub fn tree() -> PathBuf {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/releases");
    releases.join(commit())
}

pub fn program() -> PathBuf {
    tree().join("target/debug/pontoon")
}

pub fn read(path: &str) -> String {
    std::fs::read_to_string(tree().join(path)).unwrap()
}

/// Returns the paths of the README and of all pages, in a fixed order.
pub fn pages() -> Vec<String> {
    let mut pages = vec!["README.md".to_owned()];
    for file in std::fs::read_dir(tree().join("docs")).unwrap() {
        pages.push(format!("docs/{}", file.unwrap().file_name().display()));
    }
    pages.retain(|page| page.ends_with(".md"));
    pages.sort();
    pages
}

/// Returns the text of all pages.
pub fn manual() -> String {
    pages().iter().map(|page| read(page)).collect()
}

/// Whether the changelog tells users of a break in this command, flag, key or metric.
pub fn is_announced(text: &str) -> bool {
    let changelog = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../CHANGELOG.md");
    let changelog = std::fs::read_to_string(changelog).unwrap();
    let broken = broken_names(&changelog, &commit());
    broken.iter().any(|name| text.contains(name))
}

/// Returns the code spans in the column "Removed" of the sections above that of `release`.
pub fn broken_names<'a>(changelog: &'a str, release: &str) -> Vec<&'a str> {
    let (newer, _) = changelog.split_once(&format!(" ({release})\n")).unwrap();
    let mut names = Vec::new();
    let mut is_in_table = false;
    for line in newer.lines() {
        is_in_table = line.starts_with("| Removed |") || is_in_table && line.starts_with('|');
        if is_in_table {
            let cell = line.split('|').nth(1).unwrap();
            names.extend(cell.split('`').skip(1).step_by(2));
        }
    }
    names
}
