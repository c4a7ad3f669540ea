//! Internals that the fuzz targets need. Not for other users.

use ipnet::IpNet;
use plugin_client::wire::{self, parse_object};

use crate::{leases, requests};

/// Parses a request to our own driver.
pub fn network(body: &[u8]) -> Option<cnm::model::Network> {
    requests::network(&parse_object(body).ok()?).ok()
}

pub fn endpoint(body: &[u8], network: &cnm::model::Network) -> Option<cnm::model::Endpoint> {
    let endpoint = requests::endpoint(&parse_object(body).ok()?, network);
    endpoint.ok().map(|(endpoint, _)| endpoint)
}

pub fn ports(body: &[u8]) -> Vec<cnm::model::Publish> {
    let request = parse_object::<wire::network::EndpointRequest>(body);
    let ports = request.map(|r| requests::ports(&r.options).unwrap_or_default());
    ports.unwrap_or_default()
}

/// Parses the subnet and range in a `RequestPool` request.
pub fn requested_pool(body: &[u8]) -> Option<(IpNet, Option<IpNet>)> {
    leases::requested_pool(&parse_object(body).ok()?).ok()?
}
