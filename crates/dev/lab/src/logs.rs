//! Keeps the logs of a failed test's lab in `target/test-logs/<test>/<lab>/<host>/`.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::paths;
use crate::state::State;

/// Returns the directory for the logs of the running test.
pub(crate) fn directory() -> PathBuf {
    // nextest and `scripts/test/each` name the test on the command line, `cargo test` in the thread.
    let mut arguments = std::env::args().skip_while(|argument| argument != "--exact");
    let named = arguments.find(|argument| !argument.starts_with('-'));
    let thread = std::thread::current();
    let test = named.as_deref().or(thread.name()).unwrap_or("unnamed");
    paths::target().join("test-logs").join(test)
}

/// Keeps the log of a server that a failed test ran outside a lab, and prints where.
pub fn keep_log(log: &Path, name: &str) {
    let kept = directory();
    match std::fs::create_dir_all(&kept).and_then(|()| std::fs::copy(log, kept.join(name))) {
        Ok(_) => eprintln!("LOGS: {}", kept.display()),
        Err(error) => eprintln!("cannot keep {}: {error}", log.display()),
    }
}

/// Copies the logs of a test's lab and returns where they are.
///
/// containerd and sidecars write to their daemon's log. Store servers are background programs.
pub(crate) fn keep(state: &State) -> Option<PathBuf> {
    let kept = state.logs.as_ref()?.join(&state.name);
    for (host, _) in state.stations() {
        if let Err(error) = copy(&paths::dir(&state.name).join(host), &kept.join(host)) {
            eprintln!("cannot keep the logs of {host}: {error}");
        }
    }
    kept.exists().then_some(kept)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    // A host that never ran a program has no directory.
    for entry in std::fs::read_dir(from).into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_log = name.ends_with(".log") || name.starts_with("background-");
        if is_log && entry.file_type()?.is_file() {
            std::fs::create_dir_all(to)?;
            std::fs::copy(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}
