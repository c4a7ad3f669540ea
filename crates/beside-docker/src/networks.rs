//! Binds Docker's networks to those of the mesh. Docker tells a plugin no network's name, so an IPAM option has it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use cnm::model::option::{ENABLE_IPV4, ENABLE_IPV6};
use engine_types::network::{CreateOptions, IPAM, IPAMConfig, Inspect};
use engine_types::{Error, Result};
use ipnet::IpNet;
use plugin_client::wire::ipam::{Pool, RequestPool};
use plugin_client::wire::network::CreateNetwork;
use serde_json::json;

use crate::addresses::pool_id;
use crate::driver::{Binding, Driver, NAME, lock};

const OPTION: &str = "mesh";
/// The label of a network that was created through Docker. Other hosts do not get it unasked, which would disturb their Compose.
const ON_DEMAND: &str = "pontoon.mesh.on-demand";
/// Docker stores a network within this time after it has told the driver.
const CREATION: Duration = Duration::from_secs(60);

fn is_on_demand(network: &Inspect) -> bool {
    network
        .labels
        .iter()
        .any(|labels| labels.contains_key(ON_DEMAND))
}

pub fn subnets(network: &Inspect) -> impl Iterator<Item = (IpNet, &IPAMConfig)> {
    network
        .ipam
        .config
        .iter()
        .flatten()
        .filter_map(|config| Some((config.subnet.parse().ok()?, config)))
}

fn differs(network: &Inspect, setting: &str) -> Error {
    Error::conflict(format!(
        "the mesh's network {0} differs in {setting}. It takes its settings when it is created, from pontoon network create or from the IPAM options. If it is older, run pontoon network rm {0} first",
        network.name
    ))
}

fn check_options(network: &Inspect, wanted: &BTreeMap<String, String>) -> Result<()> {
    for (key, value) in wanted {
        let present = network.options.as_ref().and_then(|all| all.get(key));
        if present != Some(value) && ![ENABLE_IPV4, ENABLE_IPV6].contains(&key.as_str()) {
            return Err(differs(network, &format!("the option {key}")));
        }
    }
    Ok(())
}

impl Driver {
    async fn find_network(&self, term: &str) -> Result<Inspect> {
        let mut all = self.mesh.control_plane().list().await?.into_iter();
        all.find(|network| network.id == term || network.name == term)
            .ok_or_else(|| Error::not_found(format!("the mesh has no network {term}")))
    }

    /// Finds or creates the mesh's network. The other IPAM options are that network's options.
    pub(crate) async fn request_pool(&self, mut request: RequestPool) -> Result<Pool> {
        let name = request.options.remove(OPTION).ok_or_else(|| {
            Error::invalid(format!(
                "name the mesh's network with the IPAM option {OPTION}=NAME. If Compose drops that option, run pontoon network create NAME, and mark the network as external"
            ))
        })?;
        let mut found = self.find_network(&name).await;
        if found.is_err() && !self.mesh.is_removed(&name) {
            let created = self.create_on_demand(&name, &request).await;
            // Another host may have been faster.
            found = self
                .find_network(&name)
                .await
                .map_err(|missing| created.err().unwrap_or(missing));
        }
        let network = found?;
        check_options(&network, &request.options)?;
        let fits = |(subnet, config): &(IpNet, &IPAMConfig)| {
            subnet.addr().is_ipv6() == request.v6
                && (request.pool.is_empty() || request.pool.parse() == Ok(*subnet))
                && (request.sub_pool.is_empty() || request.sub_pool == config.ip_range)
        };
        let setting = if request.v6 {
            "IPv6"
        } else {
            "its subnet or range"
        };
        let (subnet, config) = subnets(&network)
            .find(fits)
            .ok_or_else(|| differs(&network, setting))?;
        lock(&self.requested).insert(subnet, network.id.clone());
        Ok(Pool {
            id: pool_id(&network.id, subnet),
            pool: subnet.to_string(),
            data: [(
                "com.docker.network.gateway".into(),
                format!("{}/{}", config.gateway, subnet.prefix_len()),
            )]
            .into(),
        })
    }

    async fn create_on_demand(&self, name: &str, request: &RequestPool) -> Result<()> {
        let config = IPAMConfig {
            subnet: request.pool.clone(),
            ip_range: request.sub_pool.clone(),
            ..IPAMConfig::default()
        };
        let options = CreateOptions {
            driver: "overlay".into(),
            enable_ipv4: Some(!request.v6),
            enable_ipv6: Some(request.v6),
            ipam: (!request.pool.is_empty()).then(|| IPAM {
                config: Some(vec![config]),
                ..IPAM::default()
            }),
            options: Some(request.options.clone()),
            labels: Some([(ON_DEMAND.into(), "true".into())].into()),
            ..CreateOptions::default()
        };
        self.networks.create(name, options).await?;
        let id = self.find_network(name).await?.id;
        lock(&self.unbound).insert(id);
        Ok(())
    }

    /// A network whose creation has failed would keep the user from correcting it.
    pub(crate) async fn release_pool(&self, pool: &str) -> Result<()> {
        let id = pool.split(' ').next().unwrap_or_default();
        if !lock(&self.unbound).remove(id) {
            return Ok(());
        }
        self.mesh.control_plane().remove(id).await
    }

    pub(crate) async fn bind(&self, request: &CreateNetwork) -> Result<()> {
        let wanted = plugin_server::requests::network(request)?;
        let is_ours = request
            .ipv4
            .iter()
            .chain(&request.ipv6)
            .all(|data| data.address_space == NAME);
        let id = wanted
            .pools
            .first()
            .and_then(|pool| lock(&self.requested).get(&pool.subnet).cloned());
        let (Some(id), true) = (id, is_ours) else {
            return Err(Error::invalid(format!(
                "this driver needs --ipam-driver {NAME} --ipam-opt {OPTION}=NAME. Or run pontoon network create NAME"
            )));
        };
        let network = self.find_network(&id).await?;
        check_options(&network, &wanted.options)?;
        if (wanted.enable_ipv4, wanted.enable_ipv6) != (network.enable_ipv4, network.enable_ipv6) {
            return Err(differs(&network, "IPv4 or IPv6"));
        }
        if network.internal && !wanted.internal {
            return Err(differs(&network, "being internal"));
        }
        for pool in &wanted.pools {
            if !pool.aux.is_empty()
                || subnets(&network).all(|(_, config)| config.gateway.parse().ok() != pool.gateway)
            {
                return Err(Error::invalid(
                    "the mesh chooses the gateway, and Docker cannot reserve addresses in it: use a range instead",
                ));
            }
        }
        lock(&self.unbound).remove(&id);
        self.add_binding(wanted.id, &network, SystemTime::now())
            .await
    }

    async fn add_binding(&self, id: String, network: &Inspect, created: SystemTime) -> Result<()> {
        self.bindings.put(Binding {
            id,
            network: network.id.clone(),
            is_on_demand: is_on_demand(network),
            has_ipv6: network.enable_ipv6,
            created,
        })?;
        self.keep_anchors().await;
        Ok(())
    }

    /// A network comes back if dockerd has run without its data for a while.
    async fn bind_again(&self, own: &Inspect) -> Result<()> {
        let ranges = |network| Vec::from_iter(subnets(network).map(|(subnet, _)| subnet));
        let term = own.ipam.options.as_ref().and_then(|all| all.get(OPTION));
        let found = self.find_network(term.map_or("", String::as_str)).await;
        match &found {
            Ok(network) if ranges(network) == ranges(own) => {
                self.add_binding(own.id.clone(), network, SystemTime::UNIX_EPOCH)
                    .await
            }
            _ => Ok(()),
        }
    }

    /// The mesh keeps its network.
    pub(crate) async fn unbind(&self, id: &str) -> Result<()> {
        self.bindings.remove(id)?;
        self.keep_anchors().await;
        Ok(())
    }

    pub(crate) async fn keep_anchors(&self) {
        let live = self
            .mesh
            .control_plane()
            .list()
            .await
            .unwrap_or_default()
            .into_iter()
            .map(|network| network.id);
        let bound = live
            .filter(|id| self.bindings.any(|binding| binding.network == *id))
            .collect();
        let error = self.networks.set_anchors(bound).await.err();
        self.networks
            .set_waiting("a network", error.map(|error| error.message));
    }

    /// Gives Docker the mesh's networks, and takes removed ones away. Returns what Docker has refused.
    pub(crate) async fn settle_networks(&self) -> Result<Vec<String>> {
        let mut settling = self.settling.lock().await;
        if settling.has_left {
            return Ok(Vec::new());
        }
        let mut dockers: Vec<Inspect> = self.docker.get("/networks").await?;
        for own in &dockers {
            if own.driver == NAME && self.bindings.get(&own.id).is_none() {
                self.bind_again(own).await?;
            }
        }
        let mut problems = Vec::new();
        for binding in self.bindings.those(|_| true) {
            let Some(index) = dockers.iter().position(|network| network.id == binding.id) else {
                if binding.created.elapsed().is_ok_and(|age| age > CREATION) {
                    self.unbind(&binding.id).await?;
                }
                continue;
            };
            if self.mesh.is_removed(&binding.network) {
                match self.docker.remove_network(&binding.id).await {
                    Ok(()) => {
                        dockers.remove(index);
                    }
                    Err(error) => problems.push(format!(
                        "the mesh has removed network {}, but {error}",
                        dockers[index].name
                    )),
                }
            }
        }
        for network in self.mesh.control_plane().list().await? {
            let name = &network.name;
            if name.ends_with(&format!("-{:.8}", network.id)) {
                problems.push(format!(
                    "hosts that were separated have each created a network of one name, and one is now called {name}. Take its containers down, and run pontoon network rm {name}"
                ));
            } else if !is_on_demand(&network)
                && let Err(error) = self.offer(&network, &dockers).await
            {
                problems.push(format!("Docker lacks the mesh's network {name}: {error}"));
            }
        }
        settling.problems.clone_from(&problems);
        Ok(problems)
    }

    async fn offer(&self, network: &Inspect, dockers: &[Inspect]) -> Result<()> {
        if let Some(present) = dockers.iter().find(|other| other.name == network.name) {
            if self
                .bindings
                .get(&present.id)
                .is_some_and(|binding| binding.network == network.id)
            {
                return Ok(());
            }
            return Err(Error::conflict(
                "it has another one of that name. Remove that with docker network rm",
            ));
        }
        // Docker allows --ip only in subnets that were named.
        let config = Vec::from_iter(
            subnets(network).map(|(subnet, _)| json!({"Subnet": subnet.to_string()})),
        );
        let request = json!({
            "Name": network.name,
            "Driver": NAME,
            "IPAM": {"Driver": NAME, "Options": {OPTION: network.id}, "Config": config},
            "Internal": network.internal,
            "EnableIPv4": network.enable_ipv4,
            "EnableIPv6": network.enable_ipv6,
        });
        self.docker.post("/networks/create", request).await
    }
}
