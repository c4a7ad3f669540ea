//! Asks nodes for their flows, policies and diagnoses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Request, header};
use engine_types::{Error, Result};
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use swarm::engine_stream::is_offered;

use crate::errors;
use crate::node::Cluster;
use crate::tasks::{Question, answer};

const MAX_ANSWER: usize = 8 << 20;
const MAX_ANSWERS: usize = 64 << 20;

impl Cluster {
    /// Answers a manager's question, in JSON.
    pub async fn answer(&self, question: &str) -> Result<Vec<u8>> {
        let member = self.node.member().ok_or_else(errors::no_swarm_to_manage)?;
        Ok(answer(&member.context, question, true).await)
    }

    /// Returns the answers that arrive within `time` and can be read, by node.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        nodes: Vec<String>,
        question: &Question,
        time: Duration,
    ) -> Result<BTreeMap<String, Result<T, String>>> {
        // The switch needs an answer even of a node that refuses the engine stream, or reaches this manager only once it is on.
        let is_for_all = matches!(question, Question::Readiness);
        let question = &serde_json::to_string(question).map_err(Error::system)?;
        let manager = self.manager()?;
        let view = manager.view();
        let lacks_stream = |id: &String| {
            view.nodes.get(id).is_some_and(|node| {
                is_offered(node).is_none() || (is_for_all && !manager.has_engine(id))
            })
        };
        let (without_stream, current): (Vec<_>, Vec<_>) = nodes.into_iter().partition(lacks_stream);
        let by_broker = async {
            if without_stream.is_empty() {
                return Ok(BTreeMap::new());
            }
            manager.ask(without_stream, question, time).await
        };
        let total = &AtomicUsize::new(0);
        let by_stream = join_all(current.into_iter().map(|node| async move {
            let json = tokio::time::timeout(time, self.ask_engine(&node, question, total))
                .await
                .ok()??;
            Some((node, json))
        }));
        let (by_broker, by_stream) = tokio::join!(by_broker, by_stream);
        let mut answers = by_broker.map_err(errors::from_status)?;
        answers.extend(by_stream.into_iter().flatten());
        let read =
            |(node, json): (String, Vec<u8>)| Some((node, serde_json::from_slice(&json).ok()?));
        Ok(answers.into_iter().filter_map(read).collect())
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
