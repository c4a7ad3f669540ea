//! Describes how Pontoon is set up on this host. The program reads that from its flags and files.

use std::path::PathBuf;

pub struct Installation {
    /// The daemon's settings, or the reason why they cannot be read.
    pub settings: anyhow::Result<Settings>,
    /// The data root in the settings, or else the default one.
    pub data_root: PathBuf,
    /// Whether the data root has files that only dockerd creates.
    pub has_dockers_files: bool,
    /// The data root in Docker's `daemon.json`.
    pub dockers_root: Option<PathBuf>,
    /// Marks the daemon's objects in the kernel.
    pub kernel_mark: &'static str,
    pub is_daemon_running: bool,
    pub is_dockerd_running: bool,
    /// Whether `pontoon mesh add` has installed its service.
    pub is_beside_docker: bool,
    /// The warnings of `docker info` about security modules. Advice follows the last colon.
    pub confinement_warnings: Vec<&'static str>,
}

/// The settings of the daemon that the checks depend on.
pub struct Settings {
    pub exec_root: PathBuf,
    /// The program of the default runtime.
    pub runtime: Option<String>,
    pub containers: engine::Defaults,
    /// Whether the daemon accepts containers' packets in iptables' chain FORWARD.
    pub accepts_forwarding: bool,
    /// Whether the host's input rules decide about published ports.
    pub obeys_input_rules: bool,
    /// Whether containers fail to start with a runc that has known escapes.
    pub refuses_escapes: bool,
    /// Describes each former behaviour that an upgrade has recorded in `kept_file`.
    pub kept: Vec<String>,
    pub kept_file: PathBuf,
    pub mistakes: Vec<String>,
    pub warnings: Vec<String>,
}
