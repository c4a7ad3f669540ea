//! Starts the containers that ran, and waits until the engine shows what it should.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use engine_types::container::InspectResponse;

use crate::api::Api;
use crate::engines::Engines;
use crate::inventory::{Container, Inventory, Side};
use crate::journal::Move;
use crate::planner::order;
use crate::request::{Host, Slow, progress};

/// The time that containers have to stay up before they count as running.
const OBSERVATION: Duration = Duration::from_secs(2);

/// Returns the differences that do not go away.
pub async fn restore(
    engines: &Engines<'_, impl Host>,
    side: Side,
    mut current: Move,
) -> Result<Vec<String>> {
    let mut starter = Starter {
        api: engines.api(side)?,
        expected: &current.expected(side),
        wait: engines.request.wait,
        started: BTreeSet::new(),
        awaited: BTreeSet::new(),
        errors: BTreeMap::new(),
    };
    starter.start_all(&engines.inventory(side).await?).await?;
    progress(format_args!(
        "comparing what {side} shows with the inventory"
    ));
    let begin = Instant::now();
    let mut next_attempt = Duration::ZERO;
    loop {
        tokio::time::sleep(OBSERVATION).await;
        // The files of an engine that has died must not pass for its answer.
        engines.api(side)?;
        let now = engines.inventory(side).await?;
        if side == current.origin {
            // A job that ends well under its own engine is no fault of the move.
            current.source.containers.retain(|c| {
                !now.container(&c.id)
                    .is_some_and(|c| starter.has_finished(c))
            });
        }
        let mut found = current.differences(side, &now);
        // The comparison misses a container that was restarting, and does not start now.
        let is_down = |id: &String| now.container(id).is_some_and(|c| !c.is_up());
        if !found.is_empty() || starter.errors.keys().any(is_down) {
            found.extend(starter.errors.values().cloned());
        }
        let Some(first) = found.first() else {
            return Ok(found);
        };
        let waited = begin.elapsed();
        if waited > starter.wait {
            return Ok(found);
        }
        if waited > next_attempt {
            progress(format_args!("waiting, because {first}"));
            next_attempt = waited + waited / 2;
            starter.start_all(&now).await?;
        }
    }
}

/// Starts containers in their order, and remembers by id how that went.
struct Starter<'a, H> {
    api: Api<'a, H>,
    expected: &'a Inventory,
    wait: Duration,
    started: BTreeSet<String>,
    /// The containers whose health has been waited for.
    awaited: BTreeSet<String>,
    errors: BTreeMap<String, String>,
}

impl<H: Host> Starter<'_, H> {
    /// Whether the container has ended with success since it was started here. It is not run again.
    fn has_finished(&self, shown: &Container) -> bool {
        self.started.contains(&shown.id) && shown.state == "exited" && shown.exit_code == 0
    }

    async fn start_all(&mut self, now: &Inventory) -> Result<()> {
        let wanted = order::groups(self.expected).concat();
        for container in &wanted {
            if now
                .container(&container.id)
                .is_none_or(|shown| shown.is_up() || self.has_finished(shown))
            {
                continue;
            }
            for (id, needs_health) in &container.depends_on {
                if let Some(needed) = now.container(id)
                    && *needs_health
                    && self.awaited.insert(id.clone())
                {
                    self.await_health(needed, &container.name).await?;
                }
            }
            if self.act(container, "start").await {
                progress(format_args!("started container {}", container.name));
                self.started.insert(container.id.clone());
            }
        }
        for container in wanted.iter().filter(|c| c.state == "paused") {
            let is_paused = now
                .container(&container.id)
                .is_some_and(|shown| shown.state == "paused");
            if !is_paused && !self.errors.contains_key(&container.id) {
                self.act(container, "pause").await;
            }
        }
        Ok(())
    }

    /// Returns whether the request has succeeded.
    async fn act(&mut self, container: &Container, verb: &str) -> bool {
        let Container { id, name, .. } = container;
        self.errors.remove(id);
        let Err(error) = self.api.act(id, verb).await else {
            return true;
        };
        self.errors.insert(
            id.clone(),
            format!("container {name} does not {verb}: {error:#}"),
        );
        false
    }

    async fn await_health(&self, needed: &Container, dependent: &str) -> Result<()> {
        let Container { id, name, .. } = needed;
        let begin = Instant::now();
        let mut slow = Slow::default();
        while begin.elapsed() < self.wait {
            let found: InspectResponse = self.api.get(&format!("/containers/{id}/json")).await?;
            let state = found.base.state.unwrap_or_default();
            let is_healthy = state.health.is_none_or(|health| health.status == "healthy");
            if state.status != "running" || is_healthy {
                break;
            }
            slow.progress(format_args!(
                "container {dependent} waits until {name} is healthy"
            ));
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }
}
