//! Reads and changes the stored networks while no daemon runs (`pontoon migrate`).

use std::path::Path;

use engine_types::Result;

use crate::model::Network;
use crate::store::Records;

pub fn stored(dir: &Path) -> Result<Vec<Network>> {
    if !dir.exists() {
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
