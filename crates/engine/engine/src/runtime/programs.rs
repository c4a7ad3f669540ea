//! Finds programs on the host.

use std::path::{Path, PathBuf};

use engine_types::{Error, Result};

use crate::config::Defaults;

/// Finds a program by path, or by name along `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = Path::new(name);
    if path.components().count() > 1 {
        return path.exists().then(|| path.to_owned());
    }
    let folders =
        std::env::var_os("PATH").unwrap_or_else(|| "/usr/sbin:/usr/bin:/sbin:/bin".into());
    std::env::split_paths(&folders)
        .map(|folder| folder.join(name))
        .find(|program| program.exists())
}

/// Finds the init program for `--init`.
pub(crate) fn init_program(defaults: &Defaults) -> Result<PathBuf> {
    if let Some(path) = &defaults.init_path {
        let missing = || {
            Error::invalid(format!(
                "no init program at {} (--init-path)",
                path.display()
            ))
        };
        return path.exists().then(|| path.clone()).ok_or_else(missing);
    }
    ["docker-init", "tini-static", "tini", "catatonit"]
        .iter()
        .find_map(|name| find_program(name))
        .ok_or_else(|| {
            Error::invalid("--init needs an init program on the host (docker-init, tini or catatonit): install one")
        })
}
