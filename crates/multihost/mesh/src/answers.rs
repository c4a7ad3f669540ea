//! The questions that a host answers. It answers its own in the same way.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use engine_types::traffic::Period;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::address::HostId;
use crate::data_path::MTU;
use crate::member::Member;
use crate::new_network::Request;
use crate::node::Node;

/// The host that asks takes a longer silence for a broken connection.
const TIMEOUT: Duration = Duration::from_secs(11);

#[derive(Serialize, Deserialize)]
pub enum Question {
    /// Answered by the new network's id, or by `null` if the name is in use. The hosts get a share of its addresses.
    Create(Box<Request>, BTreeSet<HostId>),
    /// See [`Containers::needs`](crate::Containers::needs).
    Needs(String),
    Settle,
    /// The sender leaves the mesh for good.
    Leave,
    Traffic(Period),
    Policies,
    Explain {
        from: String,
        to: String,
        port: Option<String>,
    },
}

pub async fn answer(node: &Node, asker: HostId, question: Value) -> Result<Value, String> {
    let answered = tokio::time::timeout(TIMEOUT, work(node, asker, question)).await;
    answered
        .context("it takes too long")
        .flatten()
        .map_err(|error| format!("{error:#}"))
}

async fn work(node: &Node, asker: HostId, question: Value) -> Result<Value> {
    let local = &node.local;
    let containers = || local.containers.get().context("its daemon is starting");
    Ok(
        match serde_json::from_value(question).context("its release does not know the question")? {
            Question::Create(request, hosts) => {
                let hosts = &hosts | &node.connected();
                json!(
                    node.change(|own| create(own, &request, asker, &hosts))
                        .await??
                )
            }
            Question::Needs(network) => {
                let is_needed = containers()?.needs(&network);
                // Gossip may not have told the asker yet that the last endpoint is gone.
                let endpoints = local.networks.local_endpoints();
                let has_endpoints = endpoints.borrow().networks.contains_key(&network);
                let has_addresses = node.change(|own| own.has_addresses(&network)).await?;
                (is_needed && (has_endpoints || has_addresses)).into()
            }
            Question::Settle => {
                // The timeout must not end a change halfway.
                let containers = containers()?.clone();
                boxed::spawn(async move { containers.settle().await })
                    .await?
                    .map(Value::from)?
            }
            Question::Leave => node.change(|own| own.remove_host(asker)).await?.into(),
            _ if asker != node.id && !local.is_open => {
                bail!(
                    "its daemon runs with --manager-access=false, or with an authorization plugin; \
                     a host that was upgraded from 0.4.0 or earlier needs --manager-access=true"
                )
            }
            Question::Traffic(period) => json!(local.networks.traffic(period).await?),
            Question::Policies => json!(containers()?.policy_inventory()),
            Question::Explain { from, to, port } => {
                json!(containers()?.explain(&from, &to, port.as_deref()).await?)
            }
        },
    )
}

pub fn create(
    own: &mut Member,
    request: &Request,
    asker: HostId,
    hosts: &BTreeSet<HostId>,
) -> Result<Option<String>> {
    let records = own.records();
    if records
        .live_networks()
        .any(|(_, other)| other.network.name == request.name)
    {
        return Ok(None);
    }
    let network = request.plan(records, MTU)?;
    let members = records.members().map(|(id, _)| id);
    let mut hosts = Vec::from_iter(members.filter(|id| *id == own.id() || hosts.contains(id)));
    hosts.sort_by_key(|id| *id != asker);
    let id = network.id.clone();
    own.add_network(network, &hosts);
    Ok(Some(id))
}
