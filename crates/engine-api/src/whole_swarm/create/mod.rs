//! `POST /containers/create`: reads what the container needs, asks all nodes what they have,
//! chooses one, and passes the request on to it.

mod references;
mod survey;

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use encodings::percent;
use engine_types::container::{Config, CreateRequest, CreateResponse};
use engine_types::{Error, ErrorKind, Result, id};
use placement::inventory::{Container, Inventory, Labels, Question};
use placement::{Needs, Survey, Usage, choose, compose};
use swarm_node::remote::{inventory_target, move_new_volume, post_json, read_json};

use super::listing;
use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, created};
use crate::routing::post;

const MAX_COMPOSE_FILES: usize = 16;
const MAX_COMPOSE_FILE: u64 = 1 << 20;

pub fn routes() -> Router<Api> {
    Router::new().route("/containers/create", post(create))
}

/// Returns the nano CPUs and the bytes of memory that tasks and containers reserve, by node id.
pub async fn reserved(api: &Api, nodes: &Nodes) -> Result<BTreeMap<String, (i64, i64)>> {
    let cluster = &api.backend.cluster;
    let answers = nodes
        .ask_all::<Inventory>(&inventory_target(&Question::default())?)
        .await?;
    let mut planner = cluster.planner(Usage::default())?;
    for (node, inventory) in &answers.found {
        for usage in inventory
            .containers
            .iter()
            .flat_map(|container| &container.usage)
        {
            planner.add(&node.id, usage);
        }
    }
    let ids = cluster.engines()?.into_iter().map(|node| node.id);
    Ok(ids.map(|id| (id.clone(), planner.reserved(&id))).collect())
}

async fn create(
    State(api): State<Api>,
    nodes: Nodes,
    params: Params,
    Json(request): Json<Option<CreateRequest>>,
) -> Reply {
    let Some(mut request) = request.filter(|r| r.config != Config::default()) else {
        return Err(Error::invalid("config cannot be empty in order to create a container").into());
    };
    let platform = params.text("platform");
    if let Err(error) = api
        .backend
        .engine
        .image_check_platform(&request.config.image, platform)
        && error.kind != ErrorKind::NotFound
    {
        return Err(error.into());
    }
    let cluster = &api.backend.cluster;
    let labels = request.config.labels.clone().unwrap_or_default();
    let usage = Usage::of(request.host_config.get_or_insert_default(), &labels);
    let planner = cluster.planner(usage.clone())?;
    let mut needs = Needs::read(
        cluster.engines()?,
        &planner,
        params.text("name"),
        &mut request,
    )?;
    references::pin_to_containers(
        &mut needs,
        &api,
        &nodes,
        request.host_config.get_or_insert_default(),
    )
    .await?;
    if let Some(service) = labels.get(compose::SERVICE) {
        needs.company =
            compose::company(service, &compose_files(&labels).await.unwrap_or_default());
    }
    needs.question.platform = platform.to_owned();
    needs.question.addresses = usage
        .ports
        .iter()
        .filter_map(|ports| ports.address)
        .collect();
    let (choice, _claim) = survey::claim(&api, &nodes, &needs.question, |survey| {
        let container = Container {
            name: name_or_random(&needs.name, survey)?,
            labels,
            usage: Some(usage),
            id: String::new(),
        };
        choose(survey, &cluster.index()?, planner, &needs, container)
    })
    .await?;
    for (from, volume) in choice.moves {
        move_new_volume(&nodes, &volume, &from, &choice.node.id).await?;
    }
    if choice.lacks_image {
        cluster
            .send_image(&choice.node.id, &request.config.image)
            .await?;
    }
    let target = format!(
        "/containers/create?name={}&platform={}",
        percent::encode(&choice.container.name),
        percent::encode(platform)
    );
    let request = post_json(&request)?;
    let mut response: CreateResponse =
        read_json(nodes.send(&choice.node.id, &target, request).await?).await?;
    let warnings = response.warnings.get_or_insert_default();
    warnings.extend(choice.warnings);
    warnings.extend(listing::note_change(&api, &choice.node).await.0);
    created(&response)
}

fn name_or_random(wanted: &str, survey: &Survey) -> Result<String> {
    if !wanted.is_empty() {
        return Ok(wanted.to_owned());
    }
    let name = engine::random_name(0)?;
    if survey.container(&name).is_none() {
        return Ok(name);
    }
    Ok(format!("{name}_{}", id::short(&id::random()?)))
}

/// Reads the files of a container's project, if all of them are on this manager.
async fn compose_files(labels: &Labels) -> Option<Vec<String>> {
    let mut texts = Vec::new();
    for path in labels.get(compose::FILES)?.split(',') {
        let file = tokio::fs::metadata(path).await.ok()?;
        if texts.len() == MAX_COMPOSE_FILES
            || !file.is_file()
            || !(1..=MAX_COMPOSE_FILE).contains(&file.len())
        {
            return None;
        }
        let path = std::path::PathBuf::from(path);
        texts.push(
            tokio::task::spawn_blocking(move || disk::read_text(&path))
                .await
                .ok()?
                .ok()?,
        );
    }
    Some(texts)
}
