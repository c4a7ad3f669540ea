use netstate::Row;

use crate::state::State;

pub(crate) const LINKS_OWNER: &str = "links";

/// Rows that let containers on the default bridge reach the exposed ports of those that they are linked to.
pub(crate) fn link_rows(state: &State) -> Vec<Row> {
    let mut rows = Vec::new();
    for sandbox in state.linking_sandboxes() {
        for linked in state.legacy_links(sandbox) {
            let exposed = linked.to.spec.exposed.iter();
            let ports = exposed.flat_map(|(protocol, first, last)| {
                (*first..=*last).map(|p| (protocol.clone(), p))
            });
            let ports: Vec<_> = ports.collect();
            let to = linked.endpoint;
            if let (Some(from), Ok(network)) =
                (sandbox.endpoint_on(&to.network), state.network(&to.network))
                && let Some(driver) = state.driver(network).ok().and_then(|d| d.ports())
            {
                rows.extend(driver.link_rows(network, from, to, &ports));
            }
        }
    }
    rows
}
