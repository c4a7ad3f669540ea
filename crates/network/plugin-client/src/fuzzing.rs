//! Internals that the fuzz targets need. Not for other users.

use cnm::plugin::{Answer, Assigned, GivenPool};
use ipnet::IpNet;

use crate::wire::{self, parse_answer};
use crate::{discovery, ipam, network, options};

pub fn joined(body: &[u8]) -> Option<Answer> {
    network::parse_joined(parse_answer(body).ok()?).ok()
}

pub fn assigned(body: &[u8]) -> Option<Assigned> {
    network::parse_assigned(parse_answer(body).ok()?).ok()
}

pub fn published(body: &[u8]) -> Vec<cnm::model::Mapping> {
    let info = parse_answer::<wire::network::Info>(body);
    info.map_or_default(|info| options::published_ports(&info.value))
}

pub fn pool(body: &[u8]) -> Option<GivenPool> {
    ipam::parse_pool(parse_answer(body).ok()?).ok()
}

pub fn address(body: &[u8]) -> Option<IpNet> {
    ipam::parse_address(parse_answer(body).ok()?).ok()
}

pub fn error_message(body: &[u8]) -> String {
    wire::error_message(body)
}

/// Parses the text as a `.json` and as a `.spec` file, and returns the addresses.
pub fn specifications(text: &str) -> Vec<String> {
    let specs = [discovery::parse_json(text), discovery::parse_spec(text)]
        .into_iter()
        .flatten();
    specs.map(|spec| spec.address.to_string()).collect()
}
