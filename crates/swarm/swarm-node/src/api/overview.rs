//! The present state of nodes and services, for the live map.

use std::sync::Arc;
use std::time::SystemTime;

use engine_types::Result;
use engine_types::overview::{Node, Overview, Service};
use raft_store::State;
use swarm_wire::pb;

use super::lookup::Named as _;
use crate::node::Cluster;

impl Cluster {
    /// `None` unless this node is a manager.
    pub async fn overview(&self) -> Result<Option<Overview>> {
        if self.manager().is_err() {
            return Ok(None);
        }
        let view = self.view().await?;
        let nodes = self.engines()?.into_iter().map(|engine| {
            let status = view
                .nodes
                .get(&engine.id)
                .and_then(|node| node.status.as_ref());
            let state = status.map_or_default(pb::NodeStatus::state);
            Node {
                name: engine.name,
                address: engine.address,
                state: format!("{state:?}").to_lowercase(),
                availability: engine.availability,
                problem: engine.problem.unwrap_or_default(),
            }
        });
        let services = view.services.values().map(|one| service(&view, one));
        Ok(Some(Overview {
            nodes: nodes.collect(),
            services: services.collect(),
        }))
    }
}

fn service(view: &State, service: &Arc<pb::Service>) -> Service {
    let status = swarm::control::service_status(view, service);
    let annotations = service
        .spec
        .as_ref()
        .and_then(|spec| spec.annotations.as_ref());
    let stack = annotations.and_then(|own| own.labels.get("com.docker.stack.namespace"));
    let networks = swarm::service_networks(view, service);
    let virtual_ips = service
        .endpoint
        .iter()
        .flat_map(|endpoint| &endpoint.virtual_ips);
    let addresses = virtual_ips.filter_map(|ip| ip.addr.split('/').next());
    let created = service.meta.and_then(|meta| meta.created_at);
    Service {
        name: service.name().into_owned(),
        stack: stack.cloned().unwrap_or_default(),
        networks,
        addresses: addresses.map(str::to_owned).collect(),
        created: created.map_or(0, |time| time.seconds),
        running: status.running_tasks,
        wanted: status.desired_tasks,
        is_job: service.job_status.is_some(),
        conditions: swarm::conditions(view, service, SystemTime::now()),
    }
}
