//! The host's own IPv4 networks, which overlay networks should not overlap.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use engine_types::Error;
use ipnet::IpNet;

use super::Controller;
use crate::context::Context;
use crate::model::{GATEWAY_BRIDGE, HOST_SANDBOX, Network};
use crate::network::host_subnets::parse_route;

/// A router may have a million routes.
const MAX_ROUTES: usize = 4096;
/// Other hosts get the list, so it is short.
const MAX_NETWORKS: usize = 128;
/// Wider routes are parts of a VPN's default route. Routes to single addresses come and go.
const PREFIX_LENGTHS: Range<u8> = 8..32;
const USUAL_POOL: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 0)), 8);

impl Controller {
    /// Returns this host's tunnel address and the destinations of its routes. Of its own bridges,
    /// only `docker_gwbridge` and those in the overlay networks' usual pool count: the others come and
    /// go too often to be reported.
    pub fn host_networks(&self) -> Vec<IpNet> {
        let mut routes = host_routes();
        let state = self.0.state();
        let exposed = state
            .sandboxes
            .get(HOST_SANDBOX)
            .into_iter()
            .flat_map(|host| state.own_networks(host));
        for pool in exposed.flat_map(|network| &network.pools) {
            routes.remove(&pool.subnet);
        }
        let bridges = state
            .all_networks()
            .filter(|n| n.driver == "bridge" && n.name != GATEWAY_BRIDGE);
        for pool in bridges.flat_map(|network| &network.pools) {
            if !USUAL_POOL.contains(&pool.subnet) {
                routes.remove(&pool.subnet);
            }
        }
        let own = state.host.vtep.filter(IpAddr::is_ipv4).map(IpNet::from);
        routes.into_iter().take(MAX_NETWORKS).chain(own).collect()
    }

    /// The warnings of `docker info` about this host's overlay networks that overlap its own.
    pub fn overlap_warnings(&self) -> Vec<String> {
        let own = self.host_networks();
        let state = self.0.state();
        let mut warnings = Vec::new();
        for network in state.all_networks().filter(|n| n.driver == "overlay") {
            let subnets = network.pools.iter().map(|pool| pool.subnet);
            warnings
                .extend(subnets.filter_map(|subnet| {
                    overlap_warning(&network.name, subnet, "this host", &own)
                }));
        }
        warnings
    }
}

fn host_routes() -> BTreeSet<IpNet> {
    let file = File::open("/proc/thread-self/net/route").into_iter();
    let lines = file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    lines
        .take(MAX_ROUTES)
        .filter_map(|line| parse_route(&line))
        .filter(|route| PREFIX_LENGTHS.contains(&route.prefix_len()))
        .collect()
}

/// Fails unless the host can have an address on the network without losing the way to other machines.
pub(super) fn check_exposable(context: &Context, network: &Network) -> engine_types::Result<()> {
    let name = &network.name;
    if network.driver != "overlay" {
        return Err(Error::invalid(format!(
            "network {name} is no overlay network"
        )));
    }
    let mut used = host_routes();
    let state = context.state();
    used.extend(
        state
            .nodes
            .iter()
            .chain(&state.host.vtep)
            .map(|node| IpNet::from(*node)),
    );
    for subnet in network.pools.iter().map(|pool| pool.subnet) {
        if let Some(other) = used.iter().find(|other| ipam::overlap(other, &subnet)) {
            return Err(Error::conflict(format!(
                "subnet {subnet} of network {name} overlaps {other}, which this host reaches in another way: use a network with another --subnet"
            )));
        }
    }
    Ok(())
}

/// Warns if a network's subnet overlaps one of a host's `own`. `pontoon doctor` knows the warning by
/// its first word.
pub fn overlap_warning(network: &str, subnet: IpNet, host: &str, own: &[IpNet]) -> Option<String> {
    let overlapping = own.iter().filter(|other| ipam::overlap(other, &subnet));
    // A route to 10.0.0.0/8 must not hide the LAN.
    let other = overlapping.max_by_key(|other| (other.prefix_len() < 32, other.prefix_len()))?;
    Some(format!(
        "WARNING: subnet {subnet} of network {network} overlaps {other} of {host}: its containers \
         and machines with these addresses do not reach each other. Create the network again with \
         another --subnet"
    ))
}
