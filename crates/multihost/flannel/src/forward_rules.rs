//! Accepts the cluster's packets in the host's FORWARD chain, whose policy may be DROP: Docker sets
//! that, and so do firewalls.
//!
//! That chain belongs to iptables, and no rule of another table can overrule it. So the program
//! `iptables` adds the rules.

use std::io::{self, ErrorKind};
use std::time::Duration;

use ipnet::IpNet;
use subprocess::firewall::Iptables;
use tracing::{info, warn};

/// Adds missing rules, again and again.
pub fn keep(networks: Vec<IpNet>, pause: Duration) {
    let mut last = String::new();
    loop {
        for network in &networks {
            for direction in ["-s", "-d"] {
                match ensure(*network, direction) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::NotFound => {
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
        std::thread::sleep(pause);
    }
}

fn ensure(network: IpNet, direction: &str) -> io::Result<()> {
    let iptables = Iptables::for_family(network.addr().is_ipv6());
    let network = network.to_string();
    let run = |action| -> io::Result<()> {
        let mut arguments = vec![action, "FORWARD", direction, &network, "-j", "ACCEPT"];
        arguments.extend(["-m", "comment", "--comment", "flanneld forward"]);
        iptables.run(&arguments)?.ok_or(ErrorKind::NotFound)?;
        Ok(())
    };
    let Err(error) = run("-C") else { return Ok(()) };
    // If the check has timed out or did not get the lock, the rule may exist.
    if error.kind() != ErrorKind::Other || error.to_string().contains("xtables lock") {
        return Err(error);
    }
    run("-A")
}
