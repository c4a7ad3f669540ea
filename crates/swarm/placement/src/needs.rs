//! Reads from a request what ties its container to nodes, and takes `node/` off the names in it.

use std::collections::BTreeSet;

use engine_types::container::{CreateRequest, HostConfig};
use engine_types::{Error, Result};

use crate::compose::Company;
use crate::inventory::Question;
use crate::node::{NodeEngine, split_name};
use crate::planner::Planner;
use crate::read_back;
use crate::rules::{self, Rule, Subject};

#[derive(Default)]
pub struct Needs {
    engines: Vec<NodeEngine>,
    /// The container's name. Empty if the user gave none.
    pub name: String,
    /// The name was given as `NODE/NAME`.
    pub(crate) is_name_qualified: bool,
    /// The user has named the node, in a name or in a rule.
    pub(crate) names_node: bool,
    pub company: Company,
    /// The sources of bind mounts.
    pub(crate) paths: BTreeSet<String>,
    pub(crate) devices: BTreeSet<String>,
    pub(crate) writable_paths: BTreeSet<String>,
    /// What was taken out of the request, for [`read_back`].
    requested: Vec<String>,
    pub(crate) rules: Vec<Rule>,
    /// The id of the only possible node, with the reason.
    pub pins: Vec<(String, String)>,
    pub question: Question,
    /// The volumes whose node the user has not named.
    pub sought_volumes: BTreeSet<String>,
    pub swarm_networks: BTreeSet<String>,
    /// The kinds and names of the drivers that it uses.
    pub(crate) drivers: BTreeSet<(&'static str, String)>,
}

impl Needs {
    /// The caller adds the pins for other containers that the request refers to.
    pub fn read(
        engines: Vec<NodeEngine>,
        planner: &Planner,
        name: &str,
        request: &mut CreateRequest,
    ) -> Result<Self> {
        let mut needs = Self {
            engines,
            requested: request.config.env.clone().unwrap_or_default(),
            rules: rules::take(&mut request.config)?,
            ..Self::default()
        };
        needs.name = needs.local_name("name", name.trim_prefix('/'))?;
        needs.is_name_qualified = needs.names_node;
        needs.names_node |= needs.rules.iter().any(Rule::names_node);
        needs
            .requested
            .retain(|variable| needs.rules.iter().any(|rule| rule.text == *variable));
        needs.question.image.clone_from(&request.config.image);
        needs.question.wants_image_names = needs
            .rules
            .iter()
            .any(|rule| matches!(rule.subject, Subject::Image));
        let host = request.host_config.get_or_insert_default();
        needs.mounts(host)?;
        needs.driver("Volume", &host.volume_driver);
        needs.driver("Log", &host.log_config.r#type);
        let devices = host.resources.devices.iter().flatten();
        needs.devices = devices
            .map(|device| device.path_on_host.clone())
            .filter(|path| path.starts_with('/'))
            .collect();
        needs.question.paths.extend(needs.devices.clone());
        if !host.network_mode.starts_with("container:") {
            host.network_mode = needs.network(planner, &host.network_mode)?;
        }
        read_back::note(&mut request.config, &needs.requested);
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
        let (Some(node), name) = split_name(&self.engines, reference) else {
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
        self.names_node = true;
        self.pins.push((node.id, format!("{kind} {reference}")));
        Ok(name.to_owned())
    }

    fn mounts(&mut self, host: &mut HostConfig) -> Result<()> {
        for bind in host.binds.iter_mut().flatten() {
            let Some((source, rest)) = bind.split_once(':') else {
                continue;
            };
            if source.starts_with('/') {
                self.path(
                    source,
                    rest.split([':', ',']).skip(1).any(|option| option == "ro"),
                );
            } else {
                *bind = format!("{}:{rest}", self.volume(source)?);
            }
        }
        for mount in host.mounts.iter_mut().flatten() {
            if mount.r#type == "bind" {
                self.path(&mount.source, mount.read_only);
            } else if mount.r#type == "volume" {
                mount.source = self.volume(&mount.source)?;
                let options = mount.volume_options.as_ref();
                let driver = options.and_then(|options| options.driver_config.as_ref());
                let name = driver.and_then(|driver| driver["Name"].as_str());
                self.driver("Volume", name.unwrap_or_default());
            }
        }
        Ok(())
    }

    fn driver(&mut self, kind: &'static str, name: &str) {
        if !name.is_empty() {
            self.drivers.insert((kind, name.to_owned()));
        }
    }

    fn path(&mut self, source: &str, is_read_only: bool) {
        self.question.paths.insert(source.to_owned());
        self.paths.insert(source.to_owned());
        if !is_read_only {
            self.writable_paths.insert(source.to_owned());
        }
    }

    fn volume(&mut self, reference: &str) -> Result<String> {
        let name = self.local_name("volume", reference)?;
        if !name.is_empty() {
            self.question.volumes.insert(name.clone());
            if name == reference {
                self.sought_volumes.insert(name.clone());
            } else {
                self.requested.push(reference.to_owned());
            }
        }
        Ok(name)
    }

    fn network(&mut self, planner: &Planner, reference: &str) -> Result<String> {
        if matches!(reference, "" | "default" | "bridge" | "host" | "none") {
            return Ok(reference.to_owned());
        }
        // A worker that has not seen the network would list it under its id.
        let name = match planner.network(reference) {
            Some((name, driver)) => {
                self.driver("Network", driver);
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
}

pub fn link_without_nodes(link: &str) -> String {
    let names = link.split(':').filter_map(|name| name.rsplit('/').next());
    Vec::from_iter(names).join(":")
}
