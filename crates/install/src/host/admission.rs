//! Lets a host beside Docker back into its mesh, after it was removed, cloned or restored.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use engine_types::container::{ContainerJSONBase, InspectResponse, Summary};
use engine_types::network;
use engine_types::pontoon::MeshAbsence;
use futures_util::future::try_join_all;

use crate::protocol::{ApiCall, get};

const DOCKER: &str = "unix:///run/docker.sock";
const SERVICE: &str = "unix:///run/pontoon.sock";
const ADMISSION: &str = "/pontoon/admission";
/// A container may have a long grace period.
const STOP: Duration = Duration::from_secs(240);

/// The containers on the mesh's networks, whether they run or not.
async fn containers() -> Result<Vec<ContainerJSONBase>> {
    let mut networks: Vec<network::Inspect> = get(DOCKER, "/networks").await?;
    networks.retain(|network| network.driver == "pontoon-mesh");
    let mut found = Vec::new();
    for listed in get::<Vec<Summary>>(DOCKER, "/containers/json?all=1").await? {
        let endpoints = listed.network_settings.and_then(|all| all.networks);
        let is_on_mesh = endpoints.iter().flatten().any(|(name, endpoint)| {
            let is_it = |it: &network::Inspect| it.name == *name || it.id == endpoint.network_id;
            networks.iter().any(is_it)
        });
        if is_on_mesh {
            let path = format!("/containers/{}/json", listed.id);
            found.push(get::<InspectResponse>(DOCKER, &path).await?.base);
        }
    }
    Ok(found)
}

/// Does nothing to a host that is in its mesh. Returns the containers to [`start`] once the host reaches the others.
pub(crate) async fn admit(report: fn(String)) -> Result<Vec<String>> {
    let absence = ApiCall::new("GET", ADMISSION).send(SERVICE).await?;
    let Some(MeshAbsence { reason, listed_id }) = serde_json::from_value(absence)? else {
        return Ok(Vec::new());
    };
    let (mut all, mut running, mut to_start) = (Vec::new(), Vec::new(), Vec::new());
    for container in containers().await? {
        let name = container.name.trim_start_matches('/').to_owned();
        let state = container.state.unwrap_or_default();
        let settings = container.host_config.unwrap_or_default();
        ensure!(
            !(state.running && settings.auto_remove),
            "container {name} has to stop for a new address, and --rm would remove it: stop it yourself"
        );
        let has_policy = !["", "no"].contains(&settings.restart_policy.name.as_str());
        if state.running || (has_policy && state.error.contains("stays out of the mesh")) {
            to_start.push(name.clone());
        }
        running.extend(state.running.then(|| name.clone()));
        all.push(name);
    }
    report(format!(
        "it was out of the mesh, because {reason}, and joins as a new host"
    ));
    if !all.is_empty() {
        all.sort();
        report(format!(
            "these containers are let back in, with the data that they have: {}",
            all.join(", ")
        ));
    }
    // Others may have their addresses by now.
    let stops = running.iter().map(async |name| {
        report(format!("stop {name}, for a new address"));
        api_client::ask(DOCKER, "POST", &format!("/containers/{name}/stop"), STOP).await
    });
    try_join_all(stops).await?;
    ApiCall::new("POST", ADMISSION).send(SERVICE).await?;
    if let Some(id) = listed_id {
        report(format!(
            "the mesh still lists its former id. Unless that is the original of a clone, run: pontoon mesh rm {id}"
        ));
    }
    Ok(to_start)
}

pub(crate) async fn start(container: &str) -> Result<()> {
    let call = ApiCall::new("POST", &format!("/containers/{container}/start"));
    let started = call.send(DOCKER).await.map(drop);
    started.with_context(|| format!("cannot start {container}"))
}
