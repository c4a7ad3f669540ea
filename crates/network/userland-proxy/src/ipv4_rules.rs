//! Lets the host's IPv4 rules judge an IPv6 client by the address that stands for it, where the firewall has no rules for IPv6.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cnm::{RelayedPort, relayed_address};
use netstate::{ProbedHook, Prober, StrangerProbe};
use parking_lot::Mutex;

/// Another CPU may handle a probe.
const PROBE_TIME: Duration = Duration::from_millis(20);

/// It is opened for the first client that needs it.
static PROBER: Mutex<Option<Prober>> = Mutex::new(None);

/// Whether the client is the host itself. `own` is the host's address that it has reached.
pub fn is_from_host(client: SocketAddr, own: SocketAddr) -> bool {
    own.ip().is_loopback() || client.ip() == own.ip()
}

/// Fails unless the rules admit the client by now. A verdict counts for a second.
pub fn check_at_once(port: &RelayedPort, client: SocketAddr, own: SocketAddr) -> io::Result<()> {
    let hooks = [
        (ProbedHook::Input, port.must_pass_ipv4_input_rules),
        (ProbedHook::Forward, port.must_pass_ipv4_forward_rules),
    ];
    for (hook, is_needed) in hooks {
        if is_needed && !is_from_host(client, own) && !passes(port, client, hook)? {
            let reason = "the firewall's IPv4 rules do not admit the client";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
    }
    Ok(())
}

pub async fn check(port: &RelayedPort, client: SocketAddr, own: SocketAddr) -> io::Result<()> {
    if check_at_once(port, client, own).is_ok() {
        return Ok(());
    }
    tokio::time::sleep(PROBE_TIME).await;
    check_at_once(port, client, own)
}

fn passes(port: &RelayedPort, client: SocketAddr, hook: ProbedHook) -> io::Result<bool> {
    let mut opened = PROBER.lock();
    let prober = match &mut *opened {
        Some(prober) => prober,
        None => opened.insert(Prober::open()?),
    };
    let probe = StrangerProbe {
        client: relayed_address(client.ip()),
        is_udp: port.protocol == "udp",
        port: port.at.port(),
        hook,
    };
    if prober.has_passed(&probe)? {
        return Ok(true);
    }
    let Some(uplink) = prober.uplink(Some(client.ip()))? else {
        return Ok(false);
    };
    prober.send(&probe, uplink)?;
    prober.has_passed(&probe)
}
