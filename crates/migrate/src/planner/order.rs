//! The order in which containers start. They stop in the opposite one.

use std::collections::BTreeSet;

use super::inventory::{Container, Inventory};

/// Groups the containers that run so that each needs only containers of earlier groups.
pub fn groups(inventory: &Inventory) -> Vec<Vec<&Container>> {
    let mut waiting: Vec<_> = inventory.containers.iter().filter(|c| c.is_up()).collect();
    // A container must not be given the address that another one asks for. One that restarts has
    // no address to keep.
    waiting.sort_by_key(|c| (!c.has_fixed_address, c.state == "restarting"));
    let mut groups = Vec::new();
    while !waiting.is_empty() {
        let names: BTreeSet<_> = waiting.iter().flat_map(|c| [&c.id, &c.name]).collect();
        let is_ready = |c: &&Container| {
            !c.joins
                .iter()
                .chain(c.depends_on.keys())
                .any(|name| names.contains(name))
        };
        let (ready, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_ready);
        if ready.is_empty() {
            // The rest need each other in a circle.
            groups.push(rest);
            break;
        }
        groups.push(ready);
        waiting = rest;
    }
    groups
}
