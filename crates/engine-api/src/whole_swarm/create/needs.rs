//! Reads from a request what ties its container to nodes, and takes `node/` off the names in it.

use std::collections::BTreeSet;

use engine_types::container::{CreateRequest, HostConfig};
use engine_types::{Error, ErrorKind, Result};
use swarm_node::NodeEngine;
use swarm_node::placement::Planner;

use super::rules::{self, Rule, Subject};
use crate::backend::Api;
use crate::remote::Nodes;
use crate::routes::inventory::Question;
use crate::whole_swarm::{find, names};

#[derive(Default)]
pub struct Needs {
    engines: Vec<NodeEngine>,
    /// The container's name. Empty if the user gave none.
    pub name: String,
    pub rules: Vec<Rule>,
    /// The id of the only possible node, with the reason.
    pub pins: Vec<(String, String)>,
    pub question: Question,
    /// The volumes whose node the user has not named.
    pub sought_volumes: BTreeSet<String>,
    pub swarm_networks: BTreeSet<String>,
}

impl Needs {
    pub async fn read(
        api: &Api,
        nodes: &Nodes,
        planner: &Planner,
        name: &str,
        request: &mut CreateRequest,
    ) -> Result<Self> {
        let mut needs = Self {
            engines: api.backend.cluster.engines()?,
            rules: rules::take(&mut request.config)?,
            ..Self::default()
        };
        needs.name = needs.local_name("name", name.strip_prefix('/').unwrap_or(name))?;
        needs.question.image.clone_from(&request.config.image);
        needs.question.wants_image_names = needs
            .rules
            .iter()
            .any(|rule| matches!(rule.subject, Subject::Image));
        let host = request.host_config.get_or_insert_default();
        needs.mounts(host)?;
        if !host.network_mode.starts_with("container:") {
            host.network_mode = needs.network(planner, &host.network_mode)?;
        }
        needs.containers(api, nodes, host).await?;
        let networking = request.networking_config.as_mut();
        if let Some(endpoints) = networking.and_then(|config| config.endpoints_config.as_mut()) {
            for (reference, mut settings) in std::mem::take(endpoints) {
                for link in settings.links.iter_mut().flatten() {
                    *link = link_without_nodes(link);
                }
                if endpoints
                    .insert(needs.network(planner, &reference)?, settings)
                    .is_some()
                {
                    return Err(Error::invalid(format!(
                        "network {reference} is listed twice"
                    )));
                }
            }
        }
        Ok(needs)
    }

    /// Pins the container to the node of `node/name`, and returns the name.
    fn local_name(&mut self, kind: &str, reference: &str) -> Result<String> {
        let Some((node, _)) = reference.split_once('/') else {
            return Ok(reference.to_owned());
        };
        let (Some(node), name) = names::split(&self.engines, reference) else {
            return Err(Error::invalid(format!(
                "{kind} {reference}: the swarm has no node {node}"
            )));
        };
        // This manager's authorization plugins have taken `h2//etc` for a volume, not a bind mount.
        if name.contains(['/', ':']) {
            return Err(Error::invalid(format!(
                "{kind} {reference}: expected NODE/NAME"
            )));
        }
        self.pins.push((node.id, format!("{kind} {reference}")));
        Ok(name.to_owned())
    }

    fn mounts(&mut self, host: &mut HostConfig) -> Result<()> {
        for bind in host.binds.iter_mut().flatten() {
            let Some((source, rest)) = bind.split_once(':') else {
                continue;
            };
            if source.starts_with('/') {
                self.question.paths.insert(source.to_owned());
            } else {
                *bind = format!("{}:{rest}", self.volume(source)?);
            }
        }
        for mount in host.mounts.iter_mut().flatten() {
            if mount.r#type == "bind" {
                self.question.paths.insert(mount.source.clone());
            } else if mount.r#type == "volume" {
                mount.source = self.volume(&mount.source)?;
            }
        }
        Ok(())
    }

    fn volume(&mut self, reference: &str) -> Result<String> {
        let name = self.local_name("volume", reference)?;
        if !name.is_empty() {
            self.question.volumes.insert(name.clone());
            if name == reference {
                self.sought_volumes.insert(name.clone());
            }
        }
        Ok(name)
    }

    fn network(&mut self, planner: &Planner, reference: &str) -> Result<String> {
        if matches!(reference, "" | "default" | "bridge" | "host" | "none") {
            return Ok(reference.to_owned());
        }
        // A worker that has not seen the network would list it under its id.
        let name = match planner.network_name(reference) {
            Some(name) => {
                self.swarm_networks.insert(name.clone());
                name
            }
            None => self.local_name("network", reference)?,
        };
        // An authorization plugin that forbids the host's network looks for exactly `host`.
        if name == "host" && reference.contains('/') {
            return Err(Error::invalid(format!(
                "network {reference}: use --network host -e constraint:node==NODE"
            )));
        }
        self.question.networks.insert(name.clone());
        Ok(name)
    }

    async fn containers(&mut self, api: &Api, nodes: &Nodes, host: &mut HostConfig) -> Result<()> {
        for mode in [
            &mut host.network_mode,
            &mut host.pid_mode,
            &mut host.ipc_mode,
        ] {
            if let Some(reference) = mode.strip_prefix("container:") {
                *mode = format!("container:{}", self.container(api, nodes, reference).await?);
            }
        }
        for from in host.volumes_from.iter_mut().flatten() {
            let (reference, mode) = from.split_at(from.find(':').unwrap_or(from.len()));
            *from = self.container(api, nodes, reference).await? + mode;
        }
        // On other networks a link is an alias in the DNS, which works across nodes.
        let is_legacy = matches!(host.network_mode.as_str(), "" | "default" | "bridge");
        for link in host.links.iter_mut().flatten() {
            if is_legacy {
                let reference = link.split(':').next().unwrap_or_default();
                self.container(api, nodes, reference.trim_start_matches('/'))
                    .await?;
            }
            *link = link_without_nodes(link);
        }
        Ok(())
    }

    /// Pins the container to the node of another one. Returns the other container's id.
    async fn container(&mut self, api: &Api, nodes: &Nodes, reference: &str) -> Result<String> {
        let (node, local) = match find::container(api, nodes, reference).await {
            // Clients take a 404 for a missing image.
            Err(error) if error.kind == ErrorKind::NotFound => return Err(Error::invalid(error)),
            found => found?,
        };
        self.pins
            .push((node.id, format!("container {reference} on {}", node.name)));
        Ok(local)
    }
}

fn link_without_nodes(link: &str) -> String {
    let names = link.split(':').filter_map(|name| name.rsplit('/').next());
    Vec::from_iter(names).join(":")
}
