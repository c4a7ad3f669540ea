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

/// Finds an init program where Docker's packages or a distribution keep one. `tini` is last, because it needs the image's libc.
pub fn find_init() -> Option<PathBuf> {
    [
        "/usr/local/libexec/docker/docker-init",
        "/usr/libexec/docker/docker-init",
        "/usr/local/lib/docker/docker-init",
        "/usr/lib/docker/docker-init",
        "docker-init",
        "tini-static",
        "catatonit",
        "/usr/libexec/catatonit/catatonit",
        "/usr/libexec/podman/catatonit",
        "tini",
    ]
    .into_iter()
    .find_map(find_program)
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
    find_init()
        .ok_or_else(|| {
            Error::invalid("--init needs an init program on the host (docker-init, tini or catatonit): install one")
        })
}
