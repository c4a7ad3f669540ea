//! The interface to the protocol that carries peers and names between hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::{Identity, LocalEndpoints, NameRecord, RemoteEndpoint};

/// Carries peers and names between this host and others.
///
/// Both directions are level-triggered: what is announced replaces what was announced before, and news may be repeated.
#[async_trait]
pub trait PeerExchange: Send + Sync + 'static {
    /// Tells other hosts of these endpoints, and takes back those that were announced before and are not among them.
    async fn announce(&self, local: &LocalEndpoints);

    /// Waits for the next news of other hosts. `None`: the exchange has ended. One caller at a time.
    async fn next(&self) -> Option<News>;

    /// Tells the owners of withdrawn endpoints (network and id) that this host opens no new connections to them.
    fn confirm(&self, withdrawn: &[(String, String)]);
}

/// A change that another host has announced, or that follows from its leaving.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum News {
    /// An endpoint is reached through this peer; `None`: it is gone.
    RemoteEndpoint {
        network: String,
        endpoint: String,
        peer: Option<RemoteEndpoint>,
    },
    /// An endpoint has these names; `None`: it is gone.
    Names {
        network: String,
        endpoint: String,
        record: Option<Box<NameRecord>>,
    },
    /// An endpoint has this identity; `None`: its host announces none.
    Identity {
        network: String,
        endpoint: String,
        identity: Option<Box<Identity>>,
    },
    /// An endpoint takes no new connections, and its host waits for a [`PeerExchange::confirm`].
    Withdrawn { network: String, endpoint: String },
    /// The complete list of a network's endpoints on other hosts: all others are gone.
    Complete {
        network: String,
        endpoints: BTreeSet<String>,
    },
    /// A host has joined or left.
    Node { address: IpAddr, present: bool },
}
