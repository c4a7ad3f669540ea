//! Makes session keys for packets: a host connects to another one through the tunnel, and both
//! export a secret from that TLS connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use retry::Backoff;
use tokio::time::sleep;
use tracing::debug;

use crate::address::{HostId, PORT, address};
use crate::connection::{Connection, Hello, Message};
use crate::node::Node;

const LIFETIME: Duration = Duration::from_secs(600);
/// Tests shorten the lifetime with this environment variable.
const LIFETIME_SECONDS: &str = "PONTOON_MESH_KEY_SECONDS";
const CHECK_EVERY: Duration = Duration::from_millis(500);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// Makes a new key with a host whenever there is none that works, or that one is old.
pub async fn keep_fresh(node: Arc<Node>, host: HostId, number: u16) {
    let seconds = std::env::var(LIFETIME_SECONDS).ok();
    let seconds = seconds.and_then(|seconds| seconds.parse::<u16>().ok());
    let lifetime = seconds.map_or(LIFETIME, |seconds| Duration::from_secs(seconds.into()));
    // The host with the lower id goes first, so that one connection is enough.
    let lifetime = lifetime.mul_f32(if node.id < host { 1.0 } else { 1.1 });
    let mut backoff = RETRY;
    loop {
        let records = node.records();
        let is_able = records
            .hosts
            .get(&host)
            .is_some_and(|host| host.public_key.is_some());
        drop(records);
        let is_due = is_able && node.keyring().needs_session(Instant::now(), host, lifetime);
        if is_due && let Err(error) = request(&node, host, number).await {
            debug!(%host, error = format!("{error:#}"), "cannot make a new packet key");
            sleep(backoff.pause()).await;
        } else {
            backoff.reset();
            sleep(CHECK_EVERY).await;
        }
    }
}

async fn request(node: &Node, host: HostId, number: u16) -> Result<()> {
    let address = (address(number), PORT).into();
    let mut connection = Connection::connect(address, &node.tls, false).await?;
    let own = node.keyring().generation(host);
    let mut hello = node.hello(address);
    hello.key_generation = Some(own);
    connection.send(&Message::Hello(hello)).await?;
    let Message::Hello(peer) = connection.receive().await? else {
        anyhow::bail!("the host refuses this one");
    };
    ensure!(peer.id == host, "another host has its address");
    let theirs = peer.key_generation.context("the host makes no keys")?;
    node.add_session(host, [own, theirs], connection.packet_secret()?);
    Ok(())
}

/// Answers a host that has connected for a new key, and has keys up to the generation `theirs`.
pub async fn answer(
    node: &Node,
    mut connection: Connection,
    mut hello: Hello,
    (host, theirs): (HostId, u64),
) -> Result<()> {
    let own = node.keyring().generation(host);
    node.add_session(host, [own, theirs], connection.packet_secret()?);
    hello.key_generation = Some(own);
    connection.send(&Message::Hello(hello)).await
}
