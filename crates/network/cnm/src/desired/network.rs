use netstate::OwnerRows;

use crate::model::Network;
use crate::state::State;

pub(crate) fn network_owner(id: &str) -> String {
    format!("network/{id}")
}

/// Rows of a network itself. Those of on-demand networks are part of each endpoint's.
pub(crate) fn network_rows(state: &State, network: &Network) -> OwnerRows {
    let rows = match state.driver(network) {
        Ok(driver) if !driver.capability().on_demand && !network.config_only => {
            driver.network_rows(network, &state.host)
        }
        _ => Vec::new(),
    };
    (network_owner(&network.id), rows)
}
