//! A DNS server outside of the hosts, to which resolvers forward queries.

use std::process::{Child, Stdio};

use anyhow::{Context as _, Result};
use lab::Host;

/// A name that only this server knows.
pub const FOREIGN: &str = "www.world.test";

pub fn start(host: &Host) -> Result<Child> {
    host.command("dnsmasq")
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--pid-file=",
        ])
        .arg(format!("--listen-address={}", host.addr))
        .args(["--bind-interfaces", "--local-ttl=3600"])
        .arg(format!("--host-record={FOREIGN},192.0.2.80"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot start dnsmasq")
}
