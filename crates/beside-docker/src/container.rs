//! A container's name, labels, aliases, health and other networks, which Docker's plugin calls leave out.

use std::collections::BTreeMap;

use engine_types::network::EndpointSettings;
use engine_types::null_default;
use ipnet::IpNet;
use policy::Labels;
use serde::Deserialize;
use serde_json::Value;

/// The parts of `docker inspect` that are used. The others change between Docker's releases.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    #[serde(alias = "ID")]
    pub id: String,
    /// With a leading slash.
    pub name: String,
    pub image: String,
    #[serde(deserialize_with = "null_default")]
    pub config: Config,
    #[serde(deserialize_with = "null_default")]
    pub state: State,
    #[serde(deserialize_with = "null_default")]
    pub host_config: HostConfig,
    #[serde(deserialize_with = "null_default")]
    pub network_settings: NetworkSettings,
    /// `None` if the image has gone before this service could read it.
    #[serde(skip)]
    pub image_labels: Option<Labels>,
    /// The subnets of `docker_gwbridge`, if the container has a policy.
    #[serde(skip)]
    pub way_out: Vec<IpNet>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    #[serde(deserialize_with = "null_default")]
    pub labels: Labels,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct State {
    pub status: String,
    /// Why the last start has failed.
    pub error: String,
    #[serde(deserialize_with = "null_default")]
    pub health: Health,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Health {
    pub status: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    pub restart_policy: RestartPolicy,
    pub network_mode: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestartPolicy {
    pub name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSettings {
    /// The host's ports, by the container's.
    #[serde(deserialize_with = "null_default")]
    pub ports: BTreeMap<String, Option<Vec<Value>>>,
    /// By the network's name.
    #[serde(deserialize_with = "null_default")]
    pub networks: BTreeMap<String, EndpointSettings>,
}

impl Container {
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &EndpointSettings> {
        self.network_settings.networks.values()
    }

    pub fn endpoint_on(&self, network: &str) -> Option<&EndpointSettings> {
        self.endpoints().find(|own| own.network_id == network)
    }

    /// Returns the names of one of its endpoints. There are none on the default bridge.
    pub fn names(&self, endpoint: &EndpointSettings) -> Vec<String> {
        let mut names = endpoint.dns_names.clone().unwrap_or_default();
        // After a rename, a restarted dockerd has the former name there.
        if let Some(first) = names.first_mut() {
            *first = self.name().into();
        }
        names
    }

    pub fn is_unready(&self) -> bool {
        self.state.status == "paused"
            || ["starting", "unhealthy"].contains(&self.state.health.status.as_str())
    }

    pub fn has_restart_policy(&self) -> bool {
        !["", "no"].contains(&self.host_config.restart_policy.name.as_str())
    }
}

/// Lists an endpoint's addresses with the lengths of their subnets.
pub fn addresses(endpoint: &EndpointSettings) -> impl Iterator<Item = IpNet> + use<> {
    let ipv4 = (endpoint.ip_address.get(), endpoint.ip_prefix_len);
    let ipv6 = (
        endpoint.global_ipv6_address.get(),
        endpoint.global_ipv6_prefix_len,
    );
    [ipv4, ipv6]
        .into_iter()
        .filter_map(|(ip, length)| IpNet::new(ip?, length.try_into().ok()?).ok())
}

pub fn gateways(endpoint: &EndpointSettings) -> impl Iterator<Item = std::net::IpAddr> {
    [&endpoint.gateway, &endpoint.ipv6_gateway]
        .into_iter()
        .filter_map(|gateway| gateway.get())
}
