//! Passes sessions and paths on to the process that replaces this one in an upgrade.
//!
//! A successor that cannot use them makes new ones, which costs the packets of about a second.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use serde::{Deserialize, Serialize};

use super::Swarm;
use crate::endpoints::Route;
use crate::host_key::PublicKey;
use crate::member::sessions;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Saved {
    format: u32,
    prologue: Vec<u8>,
    address: Ipv4Addr,
    public_key: PublicKey,
    nodes: Vec<SavedNode>,
}

#[derive(Serialize, Deserialize)]
struct SavedNode {
    address: Ipv4Addr,
    public_key: PublicKey,
    /// The highest packet number that was received.
    highest: u64,
    sessions: sessions::Saved,
    routes: Vec<(Route, Duration)>,
}

impl Swarm {
    /// No packet may be received afterwards, or the successor would accept it again.
    pub fn save(&self, now: Instant) -> Result<Vec<u8>> {
        let nodes = self.nodes.values().filter_map(|node| {
            Some(SavedNode {
                address: node.peer.address,
                public_key: node.member.public_key,
                highest: node.peer.highest()?,
                sessions: node.member.contact().sessions.save(now),
                routes: node.peer.paths().save(now),
            })
        });
        let saved = Saved {
            format: FORMAT,
            prologue: self.prologue.to_vec(),
            address: self.address,
            public_key: self.key.public()?,
            nodes: nodes.collect(),
        };
        Ok(serde_json::to_vec(&saved)?)
    }

    pub fn restore(&self, now: Instant, saved: &[u8]) -> Result<()> {
        // The parser's error could quote a key.
        let saved: Saved =
            serde_json::from_slice(saved).map_err(|_| anyhow!("its state is unreadable"))?;
        ensure!(
            saved.format == FORMAT,
            "its state has format {}",
            saved.format
        );
        ensure!(
            saved.address == self.address && saved.public_key == self.key.public()?,
            "it had another address or key"
        );
        ensure!(saved.prologue == *self.prologue, "it had another password");
        for saved in saved.nodes {
            if let Some(node) = self.nodes.get(&saved.address)
                && node.member.public_key == saved.public_key
            {
                node.peer.begin_window(saved.highest);
                node.member.contact().sessions.restore(now, &saved.sessions);
                node.peer.paths().restore(now, &saved.routes);
            }
        }
        Ok(())
    }
}
