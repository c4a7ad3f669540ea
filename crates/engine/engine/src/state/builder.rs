//! The running `buildkitd`, and the sandbox of a build.

use std::path::PathBuf;
use std::sync::Arc;

/// The network of a build's `RUN` steps.
pub(crate) struct Sandbox {
    pub id: String,
    /// Has its `hosts` and `resolv.conf`.
    pub dir: PathBuf,
    /// `None`: the host's network.
    pub netns: Option<PathBuf>,
    pub cgroup: String,
}

pub(crate) struct Buildkitd {
    pub daemon: Arc<buildkit::Daemon>,
    pub child: tokio::process::Child,
    pub sandbox: Sandbox,
}
