//! Asks nodes for their flows, policies, diagnoses and readiness.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Request, header};
use engine_types::{Error, Result};
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use swarm::manager::Manager;
use tokio::time::timeout;
use tonic::Code;

use crate::anywhere::Paths;
use crate::errors;
use crate::node::Cluster;
use crate::tasks::{Question, answer};

const MAX_ANSWER: usize = 8 << 20;
const MAX_ANSWERS: usize = 64 << 20;

impl Cluster {
    /// Answers a manager's question, in JSON.
    pub async fn answer(&self, question: &str) -> Result<Vec<u8>> {
        let member = self.node.member().ok_or_else(errors::no_swarm_to_manage)?;
        Ok(answer(&member.context, question).await)
    }

    /// Returns the answers that arrive within `time` and can be read, by node.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        nodes: Vec<String>,
        question: &Question,
        time: Duration,
    ) -> Result<BTreeMap<String, Result<T, String>>> {
        let question = &serde_json::to_string(question).map_err(Error::system)?;
        let total = &AtomicUsize::new(0);
        let answers = join_all(nodes.into_iter().map(|node| async move {
            let json = timeout(time, self.ask_engine(&node, question, total)).await;
            Some((node, serde_json::from_slice(&json.ok()??).ok()?))
        }));
        Ok(answers.await.into_iter().flatten().collect())
    }

    /// Returns one node's answer, or an error that names the node.
    pub(super) async fn ask_one<T: DeserializeOwned>(
        &self,
        node_id: &str,
        question: &Question,
        time: Duration,
    ) -> Result<T> {
        let view = self.manager()?.view();
        let name = swarm::homes::node_name(&view, node_id);
        let mut answers = self.ask(vec![node_id.to_owned()], question, time).await?;
        match answers.remove(node_id) {
            Some(answer) => answer.map_err(|text| Error::conflict(format!("node {name}: {text}"))),
            None => {
                let engines = self.engines()?.into_iter();
                let problem = engines
                    .filter(|node| node.id == node_id)
                    .find_map(|node| node.problem);
                let silence = || {
                    format!("node {name} does not answer, was removed, or runs an older release")
                };
                Err(Error::unavailable(problem.unwrap_or_else(silence)))
            }
        }
    }

    /// Like [`Self::ask`], but also reaches the nodes that have no engine stream to this manager.
    pub(super) async fn ask_readiness(
        &self,
        nodes: Vec<String>,
        time: Duration,
    ) -> Result<BTreeMap<String, Result<Paths, String>>> {
        let manager = self.manager()?;
        let manager = &manager;
        let (with_stream, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|id| manager.has_engine(id));
        let by_leader = join_all(others.into_iter().map(|node| async move {
            let answer = timeout(time, ask_leader(manager, &node)).await;
            Some((node, answer.ok()??))
        }));
        let by_stream = self.ask(with_stream, &Question::Readiness, time);
        let (by_leader, by_stream) = tokio::join!(by_leader, by_stream);
        let mut answers = by_stream?;
        answers.extend(by_leader.into_iter().flatten());
        Ok(answers)
    }

    async fn ask_engine(
        &self,
        node_id: &str,
        question: &str,
        total: &AtomicUsize,
    ) -> Option<Vec<u8>> {
        let request =
            Request::post("/pontoon/question").header(header::CONTENT_TYPE, "application/json");
        let request = request.body(question.to_owned().into()).ok()?;
        let response = self.call(node_id, request).await.ok()?;
        let mut chunks = response.into_body().into_data_stream();
        let mut json = Vec::new();
        while let Some(chunk) = chunks.try_next().await.ok()? {
            json.extend_from_slice(&chunk);
            if json.len() > MAX_ANSWER
                || total.fetch_add(chunk.len(), Ordering::Relaxed) > MAX_ANSWERS
            {
                return None;
            }
        }
        Some(json)
    }
}

/// Returns `None` if the node does not answer. An error says why it cannot, in words that follow its name.
async fn ask_leader(manager: &Manager, node_id: &str) -> Option<Result<Paths, String>> {
    let outdated = match manager.readiness(node_id).await {
        Ok(json) => return serde_json::from_slice(&json).ok().map(Ok),
        Err(status) if status.code() == Code::FailedPrecondition => "it",
        Err(status) if status.code() == Code::Unimplemented => "the leader",
        Err(_) => return None,
    };
    Some(Err(format!(
        "cannot report its readiness while {outdated} runs Pontoon 0.6.0: finish the upgrade first"
    )))
}
