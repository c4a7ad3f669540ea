//! The daemon's own directories and its PID file.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

/// Creates a directory that other users may pass through, to a socket in it for example, but not list.
pub fn create_root(path: &Path) -> Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o711)
        .create(path)
        .with_context(|| format!("cannot create {}", path.display()))
}

/// Holds the daemon's process id; removed when dropped.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Fails if the file names a running process of this same program.
    pub fn create(path: &Path) -> Result<Self> {
        if let Ok(text) = std::fs::read_to_string(path)
            && let Ok(pid) = text.trim().parse::<u32>()
            && pid != std::process::id()
            && runs_this_program(pid)
        {
            bail!(
                "failed to start daemon, ensure docker is not running or delete {}: process with PID {pid} is still running",
                path.display()
            );
        }
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)
                .with_context(|| format!("cannot create {}", dir.display()))?;
        }
        std::fs::write(path, std::process::id().to_string())
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Compares executables, because the kernel may have given the process id to another program since.
fn runs_this_program(pid: u32) -> bool {
    let executable = |process: &str| {
        let path = std::fs::read_link(format!("/proc/{process}/exe")).ok()?;
        let path = path.to_string_lossy();
        Some(path.trim_end_matches(" (deleted)").to_owned())
    };
    match (executable(&pid.to_string()), executable("self")) {
        (Some(other), Some(own)) => other == own,
        _ => false,
    }
}
