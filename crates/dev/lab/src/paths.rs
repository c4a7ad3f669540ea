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
