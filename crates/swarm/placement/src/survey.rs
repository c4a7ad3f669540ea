//! The answers of all nodes to one question.

use engine_types::Error;

use crate::inventory::{Container, Inventory, Question};
use crate::node::NodeEngine;

#[derive(Default)]
pub struct Survey {
    /// This manager's image and paths, also if it takes no containers itself.
    pub own: Inventory,
    pub found: Vec<(NodeEngine, Inventory)>,
    pub failed: Vec<(NodeEngine, Error)>,
}

impl Survey {
    /// Adds a container that is being created, with the volumes and paths that it has asked for.
    pub fn expect(&mut self, node_id: &str, container: &Container, question: &Question) {
        let Some((_, inventory)) = self.found.iter_mut().find(|(node, _)| node.id == node_id)
        else {
            return;
        };
        if inventory
            .containers
            .iter()
            .all(|other| other.name != container.name)
        {
            inventory.containers.push(container.clone());
        }
        for volume in &question.volumes {
            inventory.volumes.entry(volume.clone()).or_insert(true);
            inventory.movable_volumes.remove(volume);
        }
        for path in &question.paths {
            inventory.expect_path(path);
        }
    }

    /// Returns the container of that name, with its node.
    pub fn container(&self, name: &str) -> Option<(&NodeEngine, &Container)> {
        self.found.iter().find_map(|(node, inventory)| {
            Some((
                node,
                inventory
                    .containers
                    .iter()
                    .find(|other| other.name == name)?,
            ))
        })
    }

    pub fn any(&self, has: impl Fn(&Inventory) -> bool) -> bool {
        self.found.iter().any(|(_, inventory)| has(inventory))
    }
}
