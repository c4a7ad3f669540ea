//! Asks Docker for what it tells no plugin: a container's name, labels and aliases.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cnm::Description;
use cnm::model::{GATEWAY_BRIDGE, Knowledge};
use engine_types::container::Summary;
use engine_types::network::Inspect;
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use policy::{Labels, Policy};

use crate::docker::{Inspected, filter, name_of};
use crate::driver::{Driver, Endpoint, lock, sandbox_of};
use crate::networks::subnets;

/// How long a container waits for a dockerd that may still be starting.
const WHILE_STARTING: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(10);
const MAX_IMAGES: usize = 256;
/// Compose sets this label on containers, and never on images.
const BY_COMPOSE: &str = "com.docker.compose.config-hash";

/// Docker mixes an image's labels into its containers'. But an image must neither give itself rights nor change a policy.
fn own_labels(mut labels: Labels, image: &Labels) -> Result<Labels> {
    let is_by_compose = labels.get(BY_COMPOSE) != image.get(BY_COMPOSE);
    labels.retain(|key, value| {
        image.get(key) != Some(value) || (is_by_compose && key.starts_with("com.docker.compose."))
    });
    let image_keys = Vec::from_iter(image.keys().cloned());
    policy::refuse(&policy::label_mistakes(&labels, &image_keys, true))?;
    if Policy::of_labels(&labels)?.to.is_some() {
        return Err(Error::invalid(format!(
            "{} cannot be enforced beside Docker, whose own links lead outside: use {} on the servers, or an internal network",
            policy::TO,
            policy::FROM
        )));
    }
    Ok(labels)
}

impl Driver {
    /// Returns the name and the labels of a container that joins, or `None` if Docker does not tell yet.
    pub(crate) async fn identify(&self, endpoint: &Endpoint) -> Result<Option<(String, Labels)>> {
        let is_answering = self.docker.is_answering.load(Ordering::Relaxed);
        let limit = if is_answering {
            PATIENCE
        } else {
            WHILE_STARTING
        };
        match tokio::time::timeout(limit, self.find_joining(endpoint)).await {
            Ok(Ok(identity)) => Ok(identity),
            Ok(Err(error)) if is_answering || error.kind == ErrorKind::InvalidParameter => {
                Err(error)
            }
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Uses only listings, because `inspect` would wait until the container has joined.
    async fn find_joining(&self, endpoint: &Endpoint) -> Result<Option<(String, Labels)>> {
        let network: Inspect = self
            .docker
            .get(&format!("/networks/{}", endpoint.binding.id))
            .await?;
        let mut listed = network.containers.unwrap_or_default().into_values();
        let Some(name) = listed
            .find(|other| other.endpoint_id == endpoint.id)
            .map(|own| own.name)
        else {
            return Ok(None);
        };
        let similar: Vec<Summary> = self
            .docker
            .get(&format!(
                "/containers/json?all=1&{}",
                filter("name", &[&name])
            ))
            .await?;
        let Some(container) = similar
            .into_iter()
            .find(|container| name_of(container) == name)
        else {
            return Ok(None);
        };
        let labels = self
            .checked_labels(container.labels.unwrap_or_default(), &container.image_id)
            .await?;
        Ok(Some((format!("/{name}"), labels)))
    }

    async fn checked_labels(&self, labels: Labels, image: &str) -> Result<Labels> {
        if labels.is_empty() {
            return Ok(labels);
        }
        if let Some(of_image) = lock(&self.image_labels).get(image) {
            return own_labels(labels, of_image);
        }
        let of_image = match self
            .docker
            .get::<Inspected>(&format!("/images/{image}/json"))
            .await
        {
            // The user has removed the image by force. The container's policy still has to apply.
            Err(error) if error.kind == ErrorKind::NotFound => {
                return own_labels(labels, &Labels::new());
            }
            found => found?.labels(),
        };
        let mut known = lock(&self.image_labels);
        if known.len() >= MAX_IMAGES {
            known.clear();
        }
        own_labels(labels, known.entry(image.into()).or_insert(of_image))
    }

    /// Brings the names of a container up to date, if it is on the mesh.
    pub(crate) async fn describe(&self, container: &str) -> Result<()> {
        let asked = Instant::now();
        let inspected = self.docker.inspect(container).await?;
        let sandbox = sandbox_of(&inspected.network_settings.sandbox_key);
        let mut description = Description {
            name: inspected.name.clone(),
            labels: None,
            names: BTreeMap::new(),
            known: Knowledge::Refused,
        };
        match self.networks.borrowed().get(&sandbox) {
            None | Some(Knowledge::Refused) => return Ok(()),
            Some(Knowledge::Nothing) => match self
                .checked_labels(inspected.labels(), &inspected.image)
                .await
            {
                Err(error) if error.kind == ErrorKind::InvalidParameter => {
                    tracing::warn!(container = inspected.name, %error, "a container is cut off");
                    return self.networks.describe(&sandbox, description).await;
                }
                labels => description.labels = Some(labels?),
            },
            Some(_) => {}
        }
        description.known = self.other_networks(&inspected).await?;
        for joined in inspected
            .network_settings
            .networks
            .unwrap_or_default()
            .into_values()
        {
            if let Some(binding) = self.bindings.get(&joined.network_id) {
                // The first name is the container's. After a rename, a restarted dockerd has the former one there.
                let mut names = vec![inspected.name.trim_start_matches('/').to_owned()];
                names.extend(joined.dns_names.into_iter().flatten().skip(1));
                description.names.insert(binding.network, names);
            }
        }
        let mut described = self.described.lock().await;
        let present = self.networks.borrowed();
        described.retain(|id, _| present.contains_key(id));
        if described.get(&sandbox).is_none_or(|last| *last < asked) {
            self.networks.describe(&sandbox, description).await?;
            described.insert(sandbox, asked);
        }
        Ok(())
    }

    async fn other_networks(&self, inspected: &Inspected) -> Result<Knowledge> {
        let mut way_out = Vec::new();
        if policy::has_policy(&inspected.labels()) {
            let all: Vec<Inspect> = self.docker.get("/networks").await?;
            let bridge = all.iter().filter(|network| network.name == GATEWAY_BRIDGE);
            way_out.extend(bridge.flat_map(subnets).map(|(subnet, _)| subnet));
        }
        let mut subnets = Vec::new();
        let mut gateways = Vec::new();
        for (_, joined) in inspected.network_settings.networks.iter().flatten() {
            if self.bindings.get(&joined.network_id).is_some() {
                continue;
            }
            for (address, length, gateway) in [
                (&joined.ip_address, joined.ip_prefix_len, &joined.gateway),
                (
                    &joined.global_ipv6_address,
                    joined.global_ipv6_prefix_len,
                    &joined.ipv6_gateway,
                ),
            ] {
                subnets.extend(
                    format!("{address}/{length}")
                        .parse()
                        .map(|own: IpNet| own.trunc()),
                );
                gateways.extend(gateway.parse::<std::net::IpAddr>());
            }
        }
        let ports = inspected.network_settings.ports.iter().flatten();
        let published =
            ports.filter(|(_, bound)| bound.as_ref().is_some_and(|all| !all.is_empty()));
        Ok(Knowledge::All {
            subnets,
            gateways,
            way_out,
            published: published.map(|(port, _)| port.clone()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    #[test]
    fn an_image_gives_its_containers_no_identity() {
        let image =
            labels("tier=ops com.docker.compose.service=app com.docker.compose.config-hash=1");
        assert_eq!(own_labels(image.clone(), &image), Ok(Labels::new()));

        let by_compose = "com.docker.compose.service=app com.docker.compose.config-hash=2";
        assert_eq!(
            own_labels(labels(&format!("tier=ops {by_compose}")), &image),
            Ok(labels(by_compose))
        );
    }

    #[test]
    fn a_policy_that_would_not_hold_is_refused() {
        let closed = labels("pontoon.allow.from=none");
        assert!(own_labels(closed.clone(), &Labels::new()).is_ok());
        assert!(own_labels(closed.clone(), &closed).is_err());
        assert!(own_labels(labels("pontoon.allow.to=none"), &Labels::new()).is_err());
        assert!(own_labels(labels("pontoon.alow.from=none"), &Labels::new()).is_err());
    }
}
