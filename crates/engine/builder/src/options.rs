//! The options of a build, for both builders.

use std::collections::BTreeMap;

use engine_types::container::HostConfig;

/// A request to build an image.
#[derive(Debug, Default)]
pub struct BuildOptions {
    /// Path of the Dockerfile in the context.
    pub dockerfile: String,
    /// The URL of the context for the classic builder; empty if the request has the context.
    pub remote: String,
    /// Names for the image.
    pub tags: Vec<String>,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The stage to build; empty for the last one.
    pub target: String,
    /// The platform to build for; empty for this host's.
    pub platform: String,
    pub no_cache: bool,
    /// Pull images even if they are here.
    pub pull: bool,
    /// Only send the id of the image.
    pub quiet: bool,
    /// Make one layer of all layers.
    pub squash: bool,
    /// The containers of `RUN` steps stay.
    pub keep_containers: bool,
    /// Images whose layers may be used as a cache.
    pub cache_from: Vec<String>,
    /// Logins by registry (`docker.io`), each as a client sends it to pull an image.
    pub logins: BTreeMap<String, String>,
    /// Network, extra hosts, ulimits and limits of `RUN` steps.
    pub host: HostConfig,
}

/// The parameters that only BuildKit has.
#[derive(Debug, Default)]
pub struct BuildkitOptions {
    /// The id of the client's session, or empty.
    pub session: String,
    /// The URL of the context, `client-session`, or empty if the request has the context.
    pub remote: String,
    /// The type and attributes of each exporter. Without any, the result is an image.
    pub outputs: Vec<(String, BTreeMap<String, String>)>,
}

/// The limits of `docker builder prune`, in bytes. Zero means no limit.
#[derive(Clone, Copy, Debug)]
pub struct PruneLimits {
    /// A cache of at most this size always stays.
    pub reserved_space: u64,
    /// The size that the caches may have together.
    pub max_used_space: u64,
    /// The space that has to be free on the caches' disk.
    pub min_free_space: u64,
}
