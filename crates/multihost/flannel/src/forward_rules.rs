//! Accepts the cluster's packets in the host's FORWARD chain, whose policy may be DROP: Docker sets that, and so do firewalls.
//!
//! That chain belongs to iptables, and no rule of another table can overrule it. So its own program adds the rules.

use std::time::Duration;

use ipnet::IpNet;
use tokio::process::Command;
use tokio::time::sleep;
use tracing::{info, warn};

/// Adds missing rules, again and again.
pub async fn keep(networks: Vec<IpNet>, pause: Duration) {
    let mut last = String::new();
    loop {
        for network in &networks {
            for direction in ["-s", "-d"] {
                match ensure(*network, direction).await {
                    Ok(()) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                        return info!(
                            "iptables is not installed: no rules for the FORWARD chain are needed"
                        );
                    }
                    Err(error) if error.to_string() != last => {
                        last = error.to_string();
                        warn!(%error, "cannot accept the cluster's packets in the FORWARD chain");
                    }
                    Err(_) => {}
                }
            }
        }
        sleep(pause).await;
    }
}

async fn ensure(network: IpNet, direction: &str) -> std::io::Result<()> {
    let program = if network.addr().is_ipv6() {
        "ip6tables"
    } else {
        "iptables"
    };
    let network = network.to_string();
    let run = async |action| {
        let mut command = Command::new(program);
        command.args(["-w", action, "FORWARD", direction, &network, "-j", "ACCEPT"]);
        command.args(["-m", "comment", "--comment", "flanneld forward"]);
        command.output().await
    };
    if run("-C").await?.status.success() {
        return Ok(());
    }
    let added = run("-A").await?;
    match added.status.success() {
        true => Ok(()),
        false => Err(std::io::Error::other(
            String::from_utf8_lossy(&added.stderr).trim().to_owned(),
        )),
    }
}
