//! Makes session keys for packets: a host connects to another one through the tunnel, and both
//! export a secret from that TLS connection.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use retry::Backoff;
use tokio::time::sleep;
use tracing::debug;

use super::OlderHosts;
use crate::address::HostId;
use crate::connection::{Connection, Hello, Message};
use crate::handshake::Tls;

const LIFETIME: Duration = Duration::from_secs(600);
const CHECK_EVERY: Duration = Duration::from_millis(500);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

impl OlderHosts {
    /// Makes a new key with a host whenever one is needed and none works, or that one is old.
    pub async fn keep_fresh(&self, tls: &Tls, hello: Hello, host: HostId) {
        // The host with the lower id goes first, so that one connection is enough.
        let lifetime = LIFETIME.mul_f32(if hello.id < host { 1.0 } else { 1.1 });
        let mut backoff = RETRY;
        loop {
            let is_needed = self.state().is_needed();
            let is_due = is_needed
                && self
                    .state()
                    .keyring
                    .needs_session(Instant::now(), host, lifetime);
            if is_due && let Err(error) = self.request(tls, hello.clone(), host).await {
                debug!(%host, error = format!("{error:#}"), "cannot make a new packet key");
                sleep(backoff.pause()).await;
            } else {
                backoff.reset();
                sleep(CHECK_EVERY).await;
            }
        }
    }

    async fn request(&self, tls: &Tls, mut hello: Hello, host: HostId) -> Result<()> {
        let mut connection = Connection::connect(hello.your_address, tls).await?;
        let own = self.state().keyring.generation(host);
        hello.key_generation = Some(own);
        connection.send(&Message::Hello(hello)).await?;
        let Message::Hello(peer) = connection.receive().await? else {
            anyhow::bail!("the host refuses this one");
        };
        ensure!(peer.id == host, "another host has its address");
        self.add_session(&connection, own, &peer)
    }

    /// Answers a host that has connected for a new key.
    pub async fn answer(
        &self,
        mut connection: Connection,
        mut hello: Hello,
        peer: &Hello,
    ) -> Result<()> {
        ensure!(
            self.state().is_needed(),
            "no host needs the keys of protocol 2"
        );
        let own = self.state().keyring.generation(peer.id);
        self.add_session(&connection, own, peer)?;
        hello.key_generation = Some(own);
        connection.send(&Message::Hello(hello)).await
    }

    fn add_session(&self, connection: &Connection, own: u64, peer: &Hello) -> Result<()> {
        let theirs = peer.key_generation.context("the host makes no keys")?;
        self.state().keyring.add(
            Instant::now(),
            peer.id,
            [own, theirs],
            connection.packet_secret()?,
        );
        self.new_key.notify_one();
        Ok(())
    }
}
