//! Lets a host beside Docker back into its mesh, after it was removed, cloned or restored.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use beside_docker::{Departure, NAME};
use engine_types::container::InspectResponse;
use engine_types::pontoon::MeshAbsence;
use futures_util::future::try_join_all;

use super::beside_docker::{API, DOCKER, DOCKER_SOCKET};
use crate::protocol::{ApiCall, Returning, get};

const ADMISSION: &str = "/pontoon/admission";
/// A container may have a long grace period.
const STOP: Duration = Duration::from_secs(240);

/// Changes nothing. Returns `None` for a host that is in its mesh.
pub(crate) async fn check() -> Result<Option<Returning>> {
    let Some(MeshAbsence { reason, listed_id }) = get(API, ADMISSION).await? else {
        return Ok(None);
    };
    let mut returning = Returning {
        reason,
        listed_id,
        ..Returning::default()
    };
    let on_mesh = Departure::check(Path::new(DOCKER_SOCKET), true).await?;
    for listed in on_mesh.containers() {
        let path = format!("/containers/{}/json", listed.id);
        let container = get::<InspectResponse>(DOCKER, &path).await?.base;
        let name = container.name.trim_start_matches('/').to_owned();
        let state = container.state.unwrap_or_default();
        let settings = container.host_config.unwrap_or_default();
        ensure!(
            !(state.running && settings.auto_remove),
            "container {name} has to stop for a new address, and --rm would remove it: stop it yourself"
        );
        let has_policy = !["", "no"].contains(&settings.restart_policy.name.as_str());
        if state.running || (has_policy && state.error.contains(NAME)) {
            returning.to_start.push(name.clone());
        }
        returning.containers.push(name);
    }
    returning.containers.sort();
    Ok(Some(returning))
}

/// Stops the containers, because others may have their addresses by now. Then the host joins as a new one.
pub(crate) async fn admit(containers: &[String], report: fn(String)) -> Result<()> {
    let stops = containers.iter().map(async |name| {
        report(format!("stop {name}, for a new address"));
        api_client::ask(DOCKER, "POST", &format!("/containers/{name}/stop"), STOP).await
    });
    try_join_all(stops).await?;
    ApiCall::new("POST", ADMISSION).send(API).await.map(drop)
}

pub(crate) async fn start(container: &str) -> Result<()> {
    let call = ApiCall::new("POST", &format!("/containers/{container}/start"));
    let started = call.send(DOCKER).await.map(drop);
    started.with_context(|| format!("cannot start {container}"))
}
