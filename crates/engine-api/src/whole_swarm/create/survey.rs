//! Collects the inventories of all nodes, and adds the containers that are being created.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http::Method;
use engine_types::Result;
use parking_lot::Mutex;
use placement::inventory::{Container, Question};
use placement::{Choice, Survey};
use swarm_node::remote::{Answers, LONG_WAIT, inventory_target};

use crate::backend::Api;
use crate::remote::Nodes;
use crate::routes::inventory;

/// How long a creation is remembered after its end. No survey takes as long.
const REMEMBERED: Duration = Duration::from_secs(30);

/// Locked while a node is chosen, and never while one is asked.
static CREATIONS: Mutex<Vec<Creation>> = Mutex::new(Vec::new());

struct Creation {
    node_id: String,
    container: Container,
    question: Question,
    ended: Arc<OnceLock<Instant>>,
}

/// Holds a new container's name, ports, reservations and volumes until its node reports them.
pub struct Claim(Arc<OnceLock<Instant>>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.get_or_init(Instant::now);
    }
}

/// Calls `choose` with the nodes' answers and all earlier choices of this manager, and records its choice.
pub async fn claim(
    api: &Api,
    nodes: &Nodes,
    question: &Question,
    choose: impl FnOnce(&Survey) -> Result<Choice>,
) -> Result<(Choice, Claim)> {
    let own = inventory::image_and_paths(&api.backend.engine, question).await;
    let began = Instant::now();
    let all = api.backend.cluster.engines()?;
    let Answers { found, failed } = nodes
        .ask_each(LONG_WAIT, all, Method::GET, &inventory_target(question)?)
        .await;
    let mut survey = Survey { own, found, failed };

    let mut creations = CREATIONS.lock();
    for creation in creations.iter() {
        if creation.ended.get().is_none_or(|ended| *ended >= began) {
            survey.expect(&creation.node_id, &creation.container, &creation.question);
        }
    }
    creations.retain(|c| {
        c.ended
            .get()
            .is_none_or(|ended| ended.elapsed() < REMEMBERED)
    });
    let choice = choose(&survey)?;
    let claim = Claim(Arc::default());
    creations.push(Creation {
        node_id: choice.node.id.clone(),
        container: choice.container.clone(),
        question: question.clone(),
        ended: claim.0.clone(),
    });
    Ok((choice, claim))
}
