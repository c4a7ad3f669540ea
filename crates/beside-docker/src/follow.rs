//! Starts the driver, and brings it the time and Docker's events.

use std::sync::Arc;
use std::time::Duration;

use engine_types::Result;
use policy::Labels;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::driver::{Config, Driver};
use crate::machine::{Event, Input};

const TICK: Duration = Duration::from_secs(1);
const LOOK_FOR_DOCKERD: Duration = Duration::from_millis(500);
/// A dockerd that still runs this long after its events have ended is not stopping.
const STOPPING: Duration = Duration::from_secs(30);
const ACTIONS: [&str; 8] = [
    "pause",
    "unpause",
    "create",
    "connect",
    "disconnect",
    "rename",
    "destroy",
    "health_status",
];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    r#type: String,
    action: String,
    actor: Actor,
}

#[derive(Deserialize)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Attributes")]
    attributes: Labels,
}

fn parse_event(line: &str) -> Option<Event> {
    let message: Message = serde_json::from_str(line).ok()?;
    let Actor { id, mut attributes } = message.actor;
    Some(match (message.r#type.as_str(), message.action.as_str()) {
        ("network", "create" | "destroy") => Event::NetworksChanged,
        ("network", "connect") => Event::Changed(attributes.remove("container")?),
        ("network", "disconnect") => Event::Disconnected {
            container: attributes.remove("container")?,
            network: id,
        },
        // The labels of a new container's image are read while the image exists.
        ("container", "create" | "rename" | "unpause") => Event::Changed(id),
        ("container", "pause") => Event::Health {
            container: id,
            status: "unhealthy".into(),
        },
        (_, action) => Event::Health {
            container: id,
            status: action.strip_prefix("health_status: ")?.into(),
        },
    })
}

impl Driver {
    /// Restores the sandboxes of running containers, and follows Docker from then on.
    pub async fn start(
        config: Config,
        networks: cnm::Controller,
        mesh: mesh::Mesh,
    ) -> Result<Arc<Self>> {
        let driver = Self::open(config, networks, mesh.clone()).await?;
        driver.tick();
        boxed::spawn(driver.clone().keep_time());
        boxed::spawn(driver.clone().follow_dockerd());
        let driver = Arc::new(driver);
        mesh.set_containers(driver.clone());
        Ok(driver)
    }

    async fn keep_time(self) {
        loop {
            sleep(TICK).await;
            self.tick();
        }
    }

    async fn follow_dockerd(self) {
        let find_dockerd = self.config.find_dockerd;
        loop {
            if let Some(process) = find_dockerd() {
                match self.follow_events().await {
                    Ok(()) => {
                        let ended = Instant::now();
                        while ended.elapsed() < STOPPING
                            && find_dockerd().as_ref() == Some(&process)
                        {
                            sleep(LOOK_FOR_DOCKERD).await;
                        }
                    }
                    Err(error) => debug!(%error, "cannot follow Docker's events"),
                }
            }
            sleep(LOOK_FOR_DOCKERD).await;
        }
    }

    async fn follow_events(&self) -> engine_types::Result<()> {
        let mut lines = self.jobs.docker.events(&ACTIONS).await?;
        info!("Docker answers");
        self.feed(Input::DockerAnswers(true));
        while let Ok(Some(line)) = lines.next_line().await {
            if let Some(event) = parse_event(&line) {
                self.feed(Input::Event(event));
            }
        }
        self.feed(Input::DockerAnswers(false));
        info!("Docker's events have ended");
        Ok(())
    }
}
