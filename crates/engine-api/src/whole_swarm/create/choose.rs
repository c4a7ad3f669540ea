//! Chooses the node of a new container, without I/O.
//!
//! Hard rules and the container's data narrow the nodes first. The scheduler checks and ranks
//! the rest, and soft rules decide among those that it accepts.

use engine_types::{Error, Result, id};
use swarm_node::NodeEngine;
use swarm_node::placement::{Planner, Rank, Refusal, explain};

use super::needs::Needs;
use super::rules::{Rule, Subject};
use super::survey::{Choice, Survey};
use crate::routes::inventory::{Container, Image, Inventory};
use crate::whole_swarm::names::conflict;

type Node = (NodeEngine, Inventory);

pub fn choose(
    survey: &Survey,
    mut planner: Planner,
    needs: &Needs,
    mut container: Container,
) -> Result<Choice> {
    container.name = free_name(survey, &needs.name)?;
    for (node, inventory) in &survey.found {
        for other in &inventory.containers {
            if let Some(usage) = &other.usage
                && !replaces(&container, other)
            {
                planner.add(&node.id, usage);
            }
        }
    }
    let silent = survey.failed.iter().filter(|(node, _)| node.is_offered);
    let search = Search {
        survey,
        planner: &planner,
        needs,
        container: &container,
        silent: silent.map(|(_, error)| error).collect(),
    };
    let mut left = Candidates {
        nodes: survey.found.iter().collect(),
        reasons: survey
            .failed
            .iter()
            .map(|(_, error)| error.to_string())
            .collect(),
    };
    search.apply_rules(&mut left);
    search.follow_networks(&mut left);
    search.follow_volumes(&mut left)?;
    search.follow_paths(&mut left)?;
    search.settle_volumes(&mut left)?;
    let ((node, inventory), image) = search.schedule(left)?;
    let warnings = search
        .silent
        .iter()
        .map(|error| format!("{error}: its containers and their names were not considered"));
    Ok(Choice {
        node: node.clone(),
        lacks_image: inventory
            .image
            .as_ref()
            .is_none_or(|own| own.id != image.id),
        warnings: warnings.collect(),
        container,
    })
}

/// Checks that no node has the wanted name, or makes one up.
fn free_name(survey: &Survey, wanted: &str) -> Result<String> {
    if wanted.is_empty() {
        let name = engine::random_name(0)?;
        if survey.container(&name).is_none() {
            return Ok(name);
        }
        return Ok(format!("{name}_{}", id::short(&id::random()?)));
    }
    let Some((node, other)) = survey.container(wanted) else {
        return Ok(wanted.to_owned());
    };
    let other = if other.id.is_empty() {
        &other.name
    } else {
        &other.id
    };
    Err(conflict(wanted, other, node))
}

/// Returns whether Compose recreates `old`, which it stops only after it has created `new`.
fn replaces(new: &Container, old: &Container) -> bool {
    let is_same =
        |key: &str| new.labels.contains_key(key) && new.labels.get(key) == old.labels.get(key);
    let oneoff = "com.docker.compose.oneoff";
    new.labels.get(oneoff).is_some_and(|value| value == "False")
        && is_same(oneoff)
        && is_same("com.docker.compose.project")
        && is_same("com.docker.compose.service")
        && is_same("com.docker.compose.container-number")
}

/// The nodes that are still possible, and why the others are not.
struct Candidates<'a> {
    nodes: Vec<&'a Node>,
    reasons: Vec<String>,
}

impl Candidates<'_> {
    fn require(&mut self, reason: &str, test: impl Fn(&Node) -> bool) {
        let (kept, dropped): (Vec<_>, Vec<_>) =
            self.nodes.iter().copied().partition(|node| test(node));
        if !dropped.is_empty() {
            self.reasons
                .push(format!("{reason} rules out {}", names(&dropped)));
        }
        self.nodes = kept;
    }

    /// Requires the test if some node passes it, and returns whether one does.
    fn prefer(&mut self, reason: &str, test: impl Fn(&Node) -> bool) -> bool {
        let is_possible = self.nodes.iter().any(|node| test(node));
        if is_possible {
            self.require(reason, test);
        }
        is_possible
    }
}

fn names(nodes: &[&Node]) -> String {
    if nodes.len() > 5 {
        return format!("{} nodes", nodes.len());
    }
    Vec::from_iter(nodes.iter().map(|(node, _)| node.name.as_str())).join(", ")
}

struct Search<'a> {
    survey: &'a Survey,
    planner: &'a Planner,
    needs: &'a Needs,
    container: &'a Container,
    /// The errors of the nodes that are part of the endpoint, but do not answer now.
    silent: Vec<&'a Error>,
}

impl<'a> Search<'a> {
    fn apply_rules(&self, left: &mut Candidates) {
        for (node_id, reason) in &self.needs.pins {
            left.require(reason, |(node, _)| node.id == *node_id);
        }
        for rule in self.needs.rules.iter().filter(|rule| !rule.is_soft) {
            left.require(&rule.text, |node| self.meets(rule, node));
        }
    }

    fn meets(&self, rule: &Rule, (node, inventory): &Node) -> bool {
        let others = inventory.containers.iter();
        let others = others.filter(|other| rule.is_equal || !replaces(self.container, other));
        match &rule.subject {
            // A pattern such as `db*` is meant for names, and would match ids by chance.
            Subject::Node if rule.value == node.id => rule.is_equal,
            Subject::Node => rule.accepts([&node.name]),
            Subject::NodeLabel(key) => rule.accepts(
                self.planner
                    .label(&node.id, key)
                    .or(inventory.labels.get(key)),
            ),
            Subject::SwarmMode(constraint) => self.planner.satisfies(&node.id, constraint),
            Subject::Container => rule.accepts(others.flat_map(|other| {
                let full_name = format!("{}/{}", node.name, other.name);
                let mut names = vec![other.name.clone()];
                for exact in [other.id.as_str(), id::short(&other.id), &full_name] {
                    if rule.value == exact {
                        names.push(exact.to_owned());
                    }
                }
                names
            })),
            Subject::ContainerLabel(key) => {
                rule.accepts(others.filter_map(|other| other.labels.get(key)))
            }
            Subject::Image => rule.accepts(&inventory.image_names),
        }
    }

    fn has_predecessor(&self, (_, inventory): &Node) -> bool {
        inventory
            .containers
            .iter()
            .any(|other| replaces(self.container, other))
    }

    fn follow_networks(&self, left: &mut Candidates) {
        for name in &self.needs.question.networks {
            if self.needs.swarm_networks.contains(name) {
                let reason = format!("a local network that hides the swarm's network {name}");
                left.require(&reason, |(_, has)| has.networks.get(name) != Some(name));
            } else if self.survey.any(|has| has.networks.contains_key(name)) {
                let is_name = self.survey.any(|has| has.networks.get(name) == Some(name));
                left.require(&format!("network {name}"), |(_, has)| {
                    has.networks
                        .get(name)
                        .is_some_and(|found| !is_name || found == name)
                });
            }
        }
        for address in &self.needs.question.addresses {
            left.require(&format!("host address {address}"), |(_, has)| {
                has.addresses.contains(address)
            });
        }
    }

    fn follow_volumes(&self, left: &mut Candidates) -> Result<()> {
        for name in &self.needs.sought_volumes {
            if self.survey.any(|has| has.volumes.contains_key(name)) {
                left.require(&format!("volume {name}"), |(_, has)| {
                    has.volumes.contains_key(name)
                });
            } else if let Some(error) = self.silent.first() {
                return Err(Error::unavailable(format!(
                    "cannot tell whether volume {name} exists: {error}. For a new volume, write \
                     NODE/{name}"
                )));
            }
        }
        Ok(())
    }

    /// Refuses to choose among volumes that have one name and different data.
    fn settle_volumes(&self, left: &mut Candidates) -> Result<()> {
        for name in &self.needs.sought_volumes {
            if !left
                .nodes
                .iter()
                .any(|(_, has)| has.volumes.get(name) == Some(&true))
            {
                continue;
            }
            left.prefer(&format!("volume {name}"), |node| self.has_predecessor(node));
            if left.nodes.len() > 1 {
                return Err(Error::conflict(format!(
                    "volume {name} exists on {}: write NODE/{name}",
                    names(&left.nodes)
                )));
            }
        }
        Ok(())
    }

    /// Takes the sources of bind mounts for files of this manager, unless the request rules the
    /// manager out or only other nodes have them.
    fn follow_paths(&self, left: &mut Candidates) -> Result<()> {
        let paths = &self.needs.question.paths;
        let is_steered =
            !self.needs.pins.is_empty() || self.needs.rules.iter().any(|rule| !rule.is_soft);
        for path in paths {
            let reason = format!("the missing source of bind mount {path}");
            let has_path = |(_, has): &Node| has.paths.contains(path);
            if self.survey.own.paths.contains(path) {
                left.require(&reason, has_path);
            } else if !left.prefer(&reason, has_path)
                && !is_steered
                && let Some(error) = self.silent.first()
            {
                return Err(Error::unavailable(format!(
                    "cannot tell which node has {path}: {error}. For a new folder, add \
                     -e constraint:node==NODE"
                )));
            }
        }
        if let Some(path) = paths.first() {
            let reason = format!("bind mount {path} without a constraint");
            left.prefer(&reason, |node| self.has_predecessor(node));
            left.prefer(&reason, |(node, _)| node.is_own);
        }
        Ok(())
    }

    /// Ranks a node with the manager's image, or with its own if that one is missing or has another
    /// architecture. Returns `None` if the node lacks only the image.
    fn rank(&self, (node, inventory): &'a Node) -> Result<Option<(Ranking, &'a Image)>, Refusal> {
        let rank = self.planner.rank(&node.id, "")?;
        let mut images: Vec<&Image> = Vec::new();
        // Only a registry can send an image by its digest.
        if !self.needs.question.image.contains('@') {
            images.extend(&self.survey.own.image);
        }
        images.extend(&inventory.image);
        let native = images
            .iter()
            .copied()
            .find(|image| self.planner.rank(&node.id, &image.architecture).is_ok());
        let is_emulated = native.is_none();
        if is_emulated && !images.is_empty() && self.needs.question.platform.is_empty() {
            return Err(Refusal::Platform);
        }
        let Some(image) = native.or(inventory.image.as_ref()) else {
            return Ok(None);
        };
        Ok(Some((
            Ranking {
                is_emulated,
                rank,
                containers: inventory.containers.len(),
            },
            image,
        )))
    }

    fn schedule(&self, mut left: Candidates<'a>) -> Result<(&'a Node, &'a Image)> {
        let refusals = Vec::from_iter(left.nodes.iter().filter_map(|node| self.rank(node).err()));
        if refusals.len() == left.nodes.len() {
            if !refusals.is_empty() {
                left.reasons.push(explain(&refusals));
            }
            return Err(Error::conflict(format!(
                "no suitable node ({})",
                left.reasons.join("; ")
            )));
        }
        left.nodes
            .retain(|node| matches!(self.rank(node), Ok(Some(_))));
        for rule in self.needs.rules.iter().filter(|rule| rule.is_soft) {
            left.prefer(&rule.text, |node| self.meets(rule, node));
        }
        // Clients keep finding its published ports at the same address.
        left.prefer("recreation", |node| self.has_predecessor(node));
        let ranked = left
            .nodes
            .into_iter()
            .filter_map(|node| Some((node, self.rank(node).ok()??)));
        let Some((node, (_, image))) = ranked.min_by_key(|(_, (ranking, _))| *ranking) else {
            // After this answer, clients pull the image and try again.
            return Err(Error::not_found(format!(
                "No such image: {}",
                self.needs.question.image
            )));
        };
        Ok((node, image))
    }
}

/// The order of suitable nodes. The lowest is chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ranking {
    is_emulated: bool,
    rank: Rank,
    /// Includes those that have exited.
    containers: usize,
}
