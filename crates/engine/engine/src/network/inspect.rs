//! `NetworkSettings` in `docker inspect` and `docker ps`.

use std::collections::BTreeMap;

use engine_types::container::{DefaultNetworkSettings, NetworkSettings, NetworkSettingsBase};
use engine_types::network::EndpointSettings;

use super::attach::for_api;
use super::reference::refers_to;
use crate::engine::Inner;
use crate::model::record::Record;
use crate::state::container::Container;

impl Inner {
    /// `NetworkSettings.Networks`: the allocated settings while the container runs, otherwise the requested ones.
    pub fn endpoints(
        &self,
        container: &Container,
        record: &Record,
    ) -> BTreeMap<String, EndpointSettings> {
        let mut waiting = record.networks.clone();
        let mut endpoints = BTreeMap::new();
        for (name, settings) in self.networks.endpoints(&container.id) {
            let id = &settings.network_id;
            // The record has the name that the user knows, unless that is the beginning of the id.
            let own = waiting
                .iter()
                .find(|(key, r)| r.network == *id && !id.starts_with(*key));
            let shown = own.map_or(&name, |(key, _)| key).clone();
            waiting.retain(|_, request| !refers_to(request, &name, id));
            endpoints.insert(shown, settings);
        }
        for (name, mut request) in waiting {
            if request.network != name {
                request.settings.network_id = request.network;
            }
            if !record.state.started_at.is_zero() && !cnm::model::is_predefined(&name) {
                let aliases = request.settings.aliases.as_deref().unwrap_or_default();
                let hostname = &record.config.hostname;
                let names = cnm::container_names(&record.name, aliases, &container.id, hostname);
                request.settings.dns_names = Some(names);
            }
            endpoints.entry(name).or_insert(request.settings);
        }
        if let Some(bridge) = endpoints.get_mut("bridge") {
            // Links on the default bridge are shown in `HostConfig`.
            bridge.links = None;
        }
        endpoints
    }

    pub fn network_settings(&self, container: &Container, record: &Record) -> NetworkSettings {
        let networks = self.endpoints(container, record);
        let sandbox = self.networks.sandbox(&container.id);
        let mut ports = self.networks.ports(&container.id);
        if sandbox.is_some() {
            for port in record.exposed_ports() {
                if ports.get(&port).is_none() {
                    ports.insert(&port, None);
                }
            }
        }
        // The legacy top-level fields describe the endpoint on the default bridge.
        let bridge = networks.get("bridge").cloned().unwrap_or_default();
        let (id, key) = match sandbox {
            Some(sandbox) => (
                sandbox.id,
                sandbox
                    .netns
                    .map_or_else(String::new, |path| path.to_string_lossy().into_owned()),
            ),
            None => (String::new(), String::new()),
        };
        NetworkSettings {
            base: NetworkSettingsBase {
                sandbox_id: id,
                sandbox_key: key,
                ports: Some(ports),
                ..NetworkSettingsBase::default()
            },
            default_network_settings: DefaultNetworkSettings {
                endpoint_id: bridge.endpoint_id,
                gateway: bridge.gateway,
                global_ipv6_address: bridge.global_ipv6_address,
                global_ipv6_prefix_len: bridge.global_ipv6_prefix_len,
                ip_address: bridge.ip_address,
                ip_prefix_len: bridge.ip_prefix_len,
                ipv6_gateway: bridge.ipv6_gateway,
                mac_address: bridge.mac_address,
            },
            networks: Some(networks),
            attached_interfaces: record.interfaces.iter().map(for_api).collect(),
        }
    }
}
