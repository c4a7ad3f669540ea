//! Reads and changes the stored networks while no controller runs.

use std::path::Path;

use engine_types::Result;
use policy::Labels;

use crate::model::{Endpoint, Mapping, Network, Publish, Sandbox};
use crate::store::{Records, SANDBOXES};

pub fn stored(dir: &Path) -> Result<Vec<Network>> {
    let failed = |error| engine_types::Error::system(format!("read {}: {error}", dir.display()));
    if !disk::exists(dir).map_err(failed)? {
        return Ok(Vec::new());
    }
    let records = Records::open(dir)?;
    let networks = records.networks()?.into_iter();
    Ok(networks
        .filter_map(|stored| stored.into_parts().1)
        .collect())
}

/// Removes the networks with the ids in `old`, and stores the `new` ones.
pub fn replace(dir: &Path, old: &[&str], new: &[Network]) -> Result<()> {
    let records = Records::open(dir)?;
    for id in old {
        records.import_network(id, None)?;
    }
    for network in new {
        records.import_network(&network.id, Some(network))?;
    }
    Ok(())
}

/// Stores the networks and endpoints that `pontoon plugin` has kept in files up to release 0.6.0.
pub fn host_sides(dir: &Path, networks: Vec<Network>, endpoints: Vec<Endpoint>) -> Result<()> {
    let records = Records::open(dir)?;
    let mut sandboxes = Vec::new();
    for mut endpoint in endpoints {
        if !networks.iter().any(|n| n.id == endpoint.network) {
            continue;
        }
        let mappings = endpoint.joined.take().map_or_default(|joined| joined.ports);
        let mut sandbox = Sandbox::host_side(endpoint);
        sandbox.spec.ports = mappings.iter().map(request_for).collect();
        sandbox.mappings = mappings;
        sandboxes.push(sandbox);
    }
    records.set_many(SANDBOXES, sandboxes.iter().map(|s| (s.id.clone(), Some(s))))?;
    for network in networks {
        let mut network = network.into_host_side();
        let is_policy = |key: &String, value: &mut String| {
            policy::has_policy(&Labels::from([(key.clone(), value.clone())]))
        };
        for (option, _) in network.options.extract_if(.., is_policy) {
            tracing::warn!(
                network = network.id,
                option,
                "dropping a policy that the plugin has never enforced"
            );
        }
        records.import_network(&network.id, Some(&network))?;
    }
    Ok(())
}

/// Returns the request that exactly this mapping meets.
fn request_for(mapping: &Mapping) -> Publish {
    Publish {
        protocol: mapping.protocol.clone(),
        target: mapping.target,
        count: mapping.count,
        host_ip: mapping.host_ip.to_string(),
        host: mapping.host_port.map(|port| (port, port)),
    }
}
