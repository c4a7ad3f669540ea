//! The order in which containers start. They stop in the opposite one.

use std::collections::BTreeSet;

use crate::inventory::{Container, Inventory};

/// Groups the containers that run so that each needs only containers of earlier groups.
pub fn groups(inventory: &Inventory) -> Vec<Vec<&Container>> {
    let running = inventory.containers.iter().filter(|c| c.is_up());
    // A container must not be given the address that another one asks for. So the containers with
    // fixed addresses come first, together with the containers that they need.
    let (mut first, mut rest): (Vec<_>, Vec<_>) = running.partition(|c| c.has_fixed_address);
    let mut next = 0;
    while let Some(&container) = first.get(next) {
        let is_needed = |c: &mut &Container| needs(container).any(|n| *n == c.id || *n == c.name);
        first.extend(rest.extract_if(.., is_needed));
        next += 1;
    }
    // A container that restarts has no address to keep.
    rest.sort_by_key(|c| c.state == "restarting");
    [by_needs(first), by_needs(rest)].concat()
}

/// The names or ids of the containers that have to run before this one.
fn needs(container: &Container) -> impl Iterator<Item = &String> {
    container.joins.iter().chain(container.depends_on.keys())
}

fn by_needs(mut waiting: Vec<&Container>) -> Vec<Vec<&Container>> {
    let mut groups = Vec::new();
    while !waiting.is_empty() {
        let names: BTreeSet<_> = waiting.iter().flat_map(|c| [&c.id, &c.name]).collect();
        let is_ready = |c: &&Container| !needs(c).any(|name| names.contains(name));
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
