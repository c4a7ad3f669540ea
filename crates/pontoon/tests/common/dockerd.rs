//! The current dockerd, and the variables that choose another one.

use std::path::{Path, PathBuf};

use lab::Host;

use crate::common::Shell as _;

/// Returns the folder in `PONTOON_E2E_DOCKERD`.
pub fn chosen_folder() -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os("PONTOON_E2E_DOCKERD")?);
    assert!(
        folder.is_absolute() && folder.join("dockerd").exists(),
        "PONTOON_E2E_DOCKERD is not the absolute path of a folder with dockerd"
    );
    Some(folder)
}

/// Returns the folder with a current dockerd, its proxy, containerd and its shim. It may be missing.
pub fn folder() -> PathBuf {
    chosen_folder().unwrap_or_else(|| {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clients/dockerd/bin")
    })
}

/// Prepares a host for the backend in `PONTOON_E2E_FIREWALL_BACKEND`, and returns its name.
pub fn prepare_firewall_backend(host: &Host) -> Option<String> {
    let backend = std::env::var("PONTOON_E2E_FIREWALL_BACKEND").ok()?;
    if backend == "nftables" {
        // With this backend, dockerd leaves forwarding to the user. That includes the policy which an earlier dockerd has set.
        host.ok("iptables -P FORWARD ACCEPT");
        host.ok("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.forwarding=1");
    }
    Some(backend)
}

/// Starts the dockerd of the `PATH`, with the backend of [`prepare_firewall_backend`].
pub fn start(host: &Host, flags: &[&str]) {
    let backend = prepare_firewall_backend(host);
    let mut flags = flags.to_vec();
    if let Some(backend) = &backend {
        flags.extend(["--firewall-backend", backend]);
        if backend == "nftables" {
            // Without it, dockerd refuses swarm mode.
            flags.push("--feature=swarm-nftables=true");
        }
    }
    host.spawn_dockerd(&flags).unwrap();
}
