//! Flows, policies and diagnoses from all hosts.

use anyhow::anyhow;
use engine_types::policies::Policies;
use engine_types::pontoon::Explanation;
use engine_types::traffic::{Period, Traffic};
use engine_types::{Error, Result};
use futures_util::future::join_all;
use policy::Inventory;
use serde::de::DeserializeOwned;

use crate::address::HostId;
use crate::answers::Question;
use crate::connections::consult;
use crate::mesh::Mesh;
use crate::node::Node;

/// The answers, and the names of the other hosts with what has kept them from answering.
type Answers<T> = (Vec<T>, Vec<(String, anyhow::Error)>);

async fn consult_connected<T: DeserializeOwned>(
    node: &Node,
    host: HostId,
    question: &Question,
) -> anyhow::Result<T> {
    if host != node.id && !node.connected().contains(&host) {
        return Err(anyhow!("it is not connected"));
    }
    consult(node, host, question).await
}

impl Mesh {
    async fn ask_all<T: DeserializeOwned>(&self, question: Question) -> Result<Answers<T>> {
        let node = self.running()?.node;
        let mut hosts = Vec::from_iter(
            node.records()
                .members()
                .map(|(id, host)| (id, host.name.clone())),
        );
        hosts.sort_by_key(|(id, name)| (*id != node.id, name.clone()));
        let asked = Vec::from_iter(
            hosts
                .iter()
                .map(|(id, _)| consult_connected(&node, *id, &question)),
        );
        let mut answers = Vec::new();
        let mut silent = Vec::new();
        for (result, (id, name)) in join_all(asked).await.into_iter().zip(hosts) {
            match result {
                Ok(answer) => answers.push(answer),
                Err(error) if id == node.id && !matches!(question, Question::Settle) => {
                    return Err(Error::system(format!("{error:#}")));
                }
                Err(error) => silent.push((name, error)),
            }
        }
        Ok((answers, silent))
    }

    pub async fn traffic(&self, period: Period) -> Result<Traffic> {
        let (reports, silent) = self.ask_all::<Traffic>(Question::Traffic(period)).await?;
        let mut traffic = flows::merge(reports);
        traffic.silent = silent.into_iter().map(|(name, _)| name).collect();
        for path in traffic.nodes.iter_mut().flat_map(|node| &mut node.paths) {
            // The tunnel encrypts below the networks.
            path.is_encrypted = true;
        }
        Ok(traffic)
    }

    pub async fn policies(&self) -> Result<Policies> {
        let (inventories, silent) = self.ask_all::<Inventory>(Question::Policies).await?;
        let mut all = Inventory::default();
        for inventory in inventories {
            all.merge(inventory);
        }
        Ok(Policies {
            policies: all.policies(),
            silent: silent.into_iter().map(|(name, _)| name).collect(),
            is_from_worker: false,
        })
    }

    /// Runs a diagnosis on the host with this name.
    pub async fn explain(
        &self,
        host: &str,
        from: &str,
        to: &str,
        port: Option<&str>,
    ) -> Result<Explanation> {
        let node = self.running()?.node;
        let records = node.records();
        let found = records.members().find(|(_, member)| member.name == host);
        let (id, _) =
            found.ok_or_else(|| Error::not_found(format!("no host {host} in the mesh")))?;
        let question = Question::Explain {
            from: from.into(),
            to: to.into(),
            port: port.map(Into::into),
        };
        let answer = consult_connected(&node, id, &question).await;
        answer.map_err(|error| Error::invalid(format!("{host}: {error:#}")))
    }

    /// Waits until the engines of all hosts have the present networks. Returns a warning for each host where that fails.
    pub async fn settle(&self) -> Result<Vec<String>> {
        let (_, failed) = self.ask_all::<()>(Question::Settle).await?;
        Ok(failed
            .iter()
            .map(|(name, error)| format!("{name}: {error:#}"))
            .collect())
    }
}
