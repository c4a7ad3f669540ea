//! Stores networks that another engine has created, while no daemon runs (`pontoon migrate`).

use std::path::Path;

use engine_types::Result;

use crate::model::Network;
use crate::store::Records;

/// The daemon creates these by itself, with any free subnet.
fn is_replaceable(network: &Network) -> bool {
    matches!(network.name.as_str(), "bridge" | "docker_gwbridge")
}

fn stored(records: &Records) -> Result<Vec<Network>> {
    let networks = records.networks()?.into_iter();
    Ok(networks
        .filter_map(|stored| stored.into_parts().1)
        .collect())
}

fn clash(a: &Network, b: &Network) -> bool {
    let overlap = a.pools.iter().any(|a| {
        let overlaps =
            |b: &crate::model::Pool| a.subnet.contains(&b.subnet) || b.subnet.contains(&a.subnet);
        b.pools.iter().any(overlaps)
    });
    a.id != b.id && (a.name == b.name || overlap)
}

/// Pairs of names: a new network, and a stored one that has its name or a part of its addresses.
pub fn conflicts(dir: &Path, new: &[Network]) -> Result<Vec<(String, String)>> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for own in stored(&Records::open(dir)?)?
        .iter()
        .filter(|own| !is_replaceable(own))
    {
        let clashing = new.iter().filter(|new| clash(new, own));
        found.extend(clashing.map(|new| (new.name.clone(), own.name.clone())));
    }
    Ok(found)
}

/// Stores the networks, which must have no [`conflicts`].
pub fn store(dir: &Path, new: &[Network]) -> Result<()> {
    let records = Records::open(dir)?;
    for own in stored(&records)?.iter().filter(|own| is_replaceable(own)) {
        // Without the other engine's bridges in its way, the default bridge gets the usual subnet.
        if own.name == "bridge" || new.iter().any(|new| clash(new, own)) {
            records.import_network(&own.id, None)?;
        }
    }
    new.iter()
        .try_for_each(|network| records.import_network(&network.id, Some(network)))
}
