//! The checks of `pontoon doctor`: this host, its daemon, and the paths to the other nodes.
//!
//! `host` needs no daemon. `routing` and `nodes` ask the daemon, and `flannel` asks the agent of
//! `pontoon subnet`. Each check adds its findings to a [`Report`], with advice.
//!
//! This crate changes nothing on the host, parses no settings and prints nothing.

#![forbid(unsafe_code)]

mod anywhere;
mod beside_docker;
mod daemon;
mod flannel;
mod host;
mod installation;
mod iptables;
mod kernel;
mod nodes;
mod ports;
mod programs;
mod report;
mod requests;
mod routing;
mod services;
mod storage;

pub use installation::{Installation, Settings};
pub use report::{Finding, Report, State};

/// Runs the checks that apply to this host. `address` is the address of the daemon or of flannel's
/// agent. `agent` is the address of an agent that was found without being named.
pub async fn check(installation: &Installation, address: &str, agent: Option<String>) -> Report {
    let mut report = Report::default();
    if flannel::is_socket_of_agent(address) {
        flannel::check(&mut report, address).await;
        return report;
    }
    if installation.is_daemon_running && beside_docker::check(&mut report, address).await {
        nodes::check(&mut report, address).await;
        return report;
    }
    if !installation.is_daemon_running && installation.is_beside_docker {
        report.problem(
            "daemon",
            "it is stopped",
            "systemctl start pontoon-mesh; if that fails, journalctl -u pontoon-mesh says why",
        );
        return report;
    }
    if installation.is_daemon_running || agent.is_none() {
        host::check(&mut report, installation).await;
    }
    // A request would make systemd start a daemon that is stopped.
    if installation.is_daemon_running {
        daemon::check_logs(&mut report, address).await;
        ports::check(&mut report, address, installation.settings.as_ref().ok()).await;
        routing::check(&mut report, address).await;
        nodes::check(&mut report, address).await;
        services::check(&mut report, address).await;
    }
    if let Some(agent) = agent {
        flannel::check(&mut report, &agent).await;
    }
    report
}
