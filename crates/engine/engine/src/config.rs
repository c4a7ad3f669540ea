//! Configuration of the engine and defaults for containers, from the daemon's flags.

use std::collections::BTreeMap;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;

use engine_types::container::{HostConfig, LogConfig, Ulimit};

use crate::model::log_drivers::is_log_plugin;

#[derive(Clone, Debug)]
pub struct Config {
    /// Holds `engine.redb`, `containers/`, `layers/`, `volumes/`, …
    pub data_root: PathBuf,
    /// Holds bundles, sockets and pid files, which do not outlive a reboot.
    pub exec_root: PathBuf,
    /// A path, or a slice of systemd.
    pub cgroup_parent: String,
    /// Where the API listens. Containers may mount them.
    pub api_sockets: Vec<Arc<UnixListener>>,
    /// OCI runtimes: name to program.
    pub runtimes: BTreeMap<String, String>,
    pub default_runtime: String,
    /// New containers get crun instead, if it works on this host.
    pub prefers_crun: bool,
    /// No container or build starts with a runc that has known escapes.
    pub refuses_escapes: bool,
    /// `prefers_crun` also applies in the scopes of systemd, where crun has another layout of cgroups than runc.
    pub crun_under_systemd: bool,
    pub labels: Vec<String>,
    /// Folders with specifications of devices (CDI). The later ones take precedence.
    pub device_specs: Vec<PathBuf>,
    pub defaults: Defaults,
    pub registries: registry::Settings,
    pub transfers: Transfers,
}

/// Limits for `docker pull` and `docker push`.
#[derive(Clone, Copy, Debug)]
pub struct Transfers {
    /// Layers that are downloaded at once.
    pub downloads: usize,
    pub uploads: usize,
    /// Attempts to download a layer, the first one included.
    pub download_attempts: u32,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            downloads: 3,
            uploads: 5,
            download_attempts: 5,
        }
    }
}

/// Settings for containers that do not choose their own.
#[derive(Clone, Debug)]
pub struct Defaults {
    /// Each applies to containers that have no ulimit of the same name.
    pub ulimits: Vec<Ulimit>,
    /// Run an init process in front of the command (`--init`).
    pub init: bool,
    /// The init program. Without a path, the usual names are looked up along `PATH`.
    pub init_path: Option<PathBuf>,
    /// `private` or `shareable`
    pub ipc_mode: String,
    /// `private` or `host`; empty for Docker's default, which depends on the host's cgroup version.
    pub cgroupns_mode: String,
    pub shm_size: i64,
    /// Seconds between a container's stop signal and SIGKILL; -1 to wait forever.
    pub stop_timeout: i64,
    pub no_new_privileges: bool,
    /// `builtin`, `unconfined`, or a profile in Docker's JSON format.
    pub seccomp: String,
    /// `unconfined` or a loaded AppArmor profile; empty for the built-in one.
    pub apparmor: String,
    pub log: LogConfig,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            ulimits: Vec::new(),
            init: false,
            init_path: None,
            ipc_mode: "private".to_owned(),
            cgroupns_mode: String::new(),
            shm_size: 64 << 20,
            stop_timeout: 10,
            no_new_privileges: false,
            seccomp: "builtin".to_owned(),
            apparmor: String::new(),
            log: LogConfig {
                r#type: "json-file".to_owned(),
                config: None,
            },
        }
    }
}

impl Defaults {
    /// Whether an init process runs in front of the command. A container that joins a PID namespace never has one.
    pub(crate) fn has_init(&self, host: &HostConfig) -> bool {
        host.pid_mode.is_empty() && host.init.unwrap_or(self.init)
    }

    /// Adds the default log options. Those of the cache are for all log drivers, the others for the default one alone.
    pub(crate) fn fill_log(&self, log: &mut LogConfig) {
        let Some(options) = &self.log.config else {
            return;
        };
        if log.r#type == self.log.r#type {
            log.config.get_or_insert_default();
        }
        for (name, value) in options {
            // `docker logs` has to keep working with the other built-in drivers.
            let is_shared = name.starts_with("cache-")
                && (name != "cache-disabled" || is_log_plugin(&log.r#type));
            if log.r#type == self.log.r#type || is_shared {
                let own = log.config.get_or_insert_default();
                own.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
    }
}
