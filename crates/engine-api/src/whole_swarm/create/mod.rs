//! `POST /containers/create`: reads what the container needs, asks all nodes what they have,
//! chooses one, and passes the request on to it.

mod choose;
mod needs;
mod rules;
mod survey;

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use engine_types::container::{CreateRequest, CreateResponse};
use engine_types::{Error, ErrorKind, Result};
use swarm_node::placement::Usage;

use self::choose::choose;
use self::needs::Needs;
use self::survey::Survey;
use super::last_seen;
use super::messages::{escape, post_json};
use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::remote::{Nodes, read_json};
use crate::reply::{Reply, created};
use crate::routes::inventory::{self, Container, Inventory, Question};
use crate::routing::post;

pub fn routes() -> Router<Api> {
    Router::new().route("/containers/create", post(create))
}

/// Returns the nano CPUs and the bytes of memory that tasks and containers reserve, by node id.
pub async fn reserved(api: &Api, nodes: &Nodes) -> Result<BTreeMap<String, (i64, i64)>> {
    let cluster = &api.backend.cluster;
    let answers = nodes
        .ask_all::<Inventory>(&Question::default().target()?)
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
    let Some(mut request) = request else {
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
    let usage = inventory::usage(request.host_config.get_or_insert_default(), &labels);
    let planner = cluster.planner(usage.clone())?;
    let mut needs = Needs::read(&api, &nodes, &planner, params.text("name"), &mut request).await?;
    needs.question.platform = platform.to_owned();
    needs.question.addresses = usage
        .ports
        .iter()
        .filter_map(|ports| ports.address)
        .collect();
    let container = Container {
        labels,
        usage: Some(usage),
        ..Container::default()
    };

    let survey = Survey::take(&api, &nodes, &needs.question).await?;
    if !needs.name.is_empty() && params.text("name").trim_start_matches('/') == needs.name {
        survey.check_silent_nodes(&needs.name)?;
    }
    let (choice, _claim) = survey.claim(&needs.question.volumes, |survey| {
        choose(survey, planner, &needs, container)
    })?;
    if choice.lacks_image {
        cluster
            .send_image(&choice.node.id, &request.config.image)
            .await?;
    }
    let target = format!(
        "/containers/create?name={}&platform={}",
        escape(&choice.container.name),
        escape(platform)
    );
    let request = post_json(&request)?;
    let mut response: CreateResponse =
        read_json(nodes.send(&choice.node.id, &target, request).await?).await?;
    last_seen::with(&choice.node, |seen| seen.add(&choice.container.name));
    response
        .warnings
        .get_or_insert_default()
        .extend(choice.warnings);
    created(&response)
}
