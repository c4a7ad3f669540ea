//! Where the files of labs are.

use std::path::{Path, PathBuf};

/// Where labs live.
pub const ROOT: &str = "/run/pontoon-lab";

pub(crate) fn dir(lab: &str) -> PathBuf {
    Path::new(ROOT).join(lab)
}

/// The bind mount of a namespace.
pub(crate) fn netns(lab: &str, name: &str) -> PathBuf {
    dir(lab).join("netns").join(name)
}

/// The `target` directory of the source tree.
pub(crate) fn target() -> PathBuf {
    let this_crate = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tree = this_crate.ancestors().nth(3).unwrap_or(this_crate);
    tree.join("target")
}

/// A program that `scripts/setup full` installs from conda-forge.
pub fn client(package: &str, program: &str) -> PathBuf {
    target().join(format!("clients/{package}/bin/{program}"))
}
