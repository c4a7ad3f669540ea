//! Checks the paths to the other nodes and the managers' ports while `pontoon swarm anywhere` is on.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use engine_types::pontoon::Tunnel;
use engine_types::swarm;
use futures_util::future::join_all;
use swarm_node::{ListedPath, PathListing, Switch};

use crate::report::Report;
use crate::requests::{connect, try_tunnels};

const CHECK: &str = "nodes";
/// Longer than the daemon probes its paths.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// `swarm` is that section of `docker info`.
pub async fn check(report: &mut Report, host: &str, swarm: &swarm::Info) {
    let listing = match probe(host).await {
        Ok(listing) => listing,
        Err(error) => {
            let text = format!("the tunnel does not work: {error:#}");
            let advice = "see the daemon's log; pontoon swarm anywhere on takes other ports";
            return report.problem(CHECK, text, advice);
        }
    };
    let Switch { port, tcp_port, .. } = listing.switch;
    let is_manager = swarm.control_available;
    let (tunnels, ()) = tokio::join!(try_tunnels(host), check_managers(report, &listing, swarm));
    if let Err(error) = &tunnels {
        report.warning(CHECK, format!("{error:#}"), "see the daemon's log");
    }
    let tried = Vec::from_iter(listing.paths.iter().filter(|path| !path.is_idle()));
    if is_manager && !tried.is_empty() && !tried.iter().any(|path| path.is_direct()) {
        let text = format!("no node reaches this manager at {port}/udp");
        report.warning(
            CHECK,
            text,
            &format!("open or forward {port}/udp to this host"),
        );
    }
    for path in &tried {
        let is_lost = |tunnel: &Tunnel| tunnel.address == path.address && !tunnel.answers;
        if !path.answers() {
            let advice = format!(
                "check that the node runs, and that both nodes reach a manager at {port}/udp or \
                 {tcp_port}/tcp"
            );
            report.problem(CHECK, path.describe(), &advice);
        } else if tunnels.iter().flatten().any(is_lost) {
            let text = format!("no overlay packet is answered on the {}", path.describe());
            report.problem(CHECK, text, "run pontoon doctor on that node");
        } else {
            report.ok("paths", path.describe());
        }
    }
    let text = format!(
        "the tunnel reaches all nodes that were tried ({})",
        tried.len()
    );
    report.otherwise_ok(CHECK, text);
}

async fn probe(host: &str) -> Result<PathListing> {
    let body = api_client::ask(host, "GET", "/pontoon/paths?probe=1", PROBE_TIMEOUT).await?;
    let [listing]: [PathListing; 1] = serde_json::from_slice(&body)?;
    anyhow::ensure!(listing.error.is_empty(), listing.error);
    Ok(listing)
}

async fn check_managers(report: &mut Report, listing: &PathListing, swarm: &swarm::Info) {
    let Switch { port, tcp_port, .. } = listing.switch;
    let managers = swarm.remote_managers.iter().flatten();
    let attempts = managers.map(async |manager| {
        let path = listing
            .paths
            .iter()
            .find(|path| manager.node_id == path.id)?;
        let advertised: SocketAddr = manager.addr.parse().ok()?;
        let closed = tokio::join!(
            why_closed(path, advertised),
            why_closed(path, SocketAddr::new(advertised.ip(), tcp_port)),
        );
        Some((path, advertised.port(), closed))
    });
    for (path, control_port, (control, tcp)) in join_all(attempts).await.into_iter().flatten() {
        let silent = format!("manager {} does not answer at", path.name.escape_debug());
        let advice = "open or forward that port to the manager";
        if let Some(why) = control {
            let text = format!("{silent} {control_port}/tcp: {why}");
            // One manager is enough for a worker.
            if swarm.control_available {
                report.problem(CHECK, text, advice);
            } else {
                report.warning(CHECK, text, advice);
            }
        }
        if !path.is_direct() {
            let advice = format!("{advice}, and let UDP out of this node's network");
            report.warning(CHECK, format!("{silent} {port}/udp"), &advice);
        }
        if let Some(why) = tcp {
            let advice = format!("{advice}: nodes whose UDP is blocked need it");
            report.warning(CHECK, format!("{silent} {tcp_port}/tcp: {why}"), &advice);
        }
    }
}

/// Tries a TCP port at a manager's advertised address, and at the one that the tunnel has found.
async fn why_closed(path: &ListedPath, advertised: SocketAddr) -> Option<String> {
    let why = connect(advertised).await.err()?;
    match path.endpoint {
        Some(found) if path.relay.is_empty() && found.ip() != advertised.ip() => {
            connect(SocketAddr::new(found.ip(), advertised.port()))
                .await
                .err()
        }
        _ => Some(why),
    }
}
