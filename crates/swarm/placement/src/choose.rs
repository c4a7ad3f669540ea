//! Chooses the node of a new container, without I/O.
//!
//! Hard rules and the container's data narrow the nodes first. The scheduler checks and ranks
//! the rest, and soft rules decide among those that it accepts.

use engine_types::{Error, Result, id, volume};
use swarm::homes;
use swarm::standalone::{Rank, Refusal, explain};

use crate::compose::{self, Company};
use crate::index::{Index, Kind};
use crate::inventory::{Container, Image, Inventory};
use crate::needs::Needs;
use crate::node::{NodeEngine, name_conflict};
use crate::planner::Planner;
use crate::rules::{Rule, Subject};
use crate::survey::Survey;

type Node = (NodeEngine, Inventory);

pub struct Choice {
    pub node: NodeEngine,
    pub container: Container,
    pub lacks_image: bool,
    /// The new volumes that follow the container, each with the id of its present node.
    pub moves: Vec<(String, volume::CreateRequest)>,
    pub warnings: Vec<String>,
}

pub fn choose(
    survey: &Survey,
    index: &Index,
    mut planner: Planner,
    needs: &Needs,
    container: Container,
) -> Result<Choice> {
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
        silent: silent.collect(),
        index,
        home: home(survey, index, &container),
    };
    search.check_name()?;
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
    search.follow_devices(&mut left);
    search.follow_services(&mut left)?;
    search.follow_volumes(&mut left)?;
    search.follow_folders(&mut left);
    search.follow_paths(&mut left)?;
    search.settle_volumes(&mut left)?;
    // If no node has a plugin, the engine's error names it.
    for (kind, name) in &needs.drivers {
        left.prefer(&format!("plugin {name}"), |(node, _)| {
            node.has_plugin(kind, name)
        });
    }
    let ((node, inventory), image) = search.schedule(left)?;
    let mut moves = Vec::new();
    for (other, has) in survey.found.iter().filter(|(other, _)| other.id != node.id) {
        let sought = has
            .movable_volumes
            .iter()
            .filter(|(name, _)| needs.sought_volumes.contains(*name));
        moves.extend(sought.map(|(_, volume)| (other.id.clone(), volume.clone())));
    }
    Ok(Choice {
        node: node.clone(),
        lacks_image: inventory
            .image
            .as_ref()
            .is_none_or(|own| own.id != image.id),
        warnings: search.warnings(node, inventory),
        moves,
        container,
    })
}

/// Returns the node on which Compose's service is, or has last been.
fn home<'a>(survey: &'a Survey, index: &Index, container: &Container) -> Option<&'a NodeEngine> {
    let labels = &container.labels;
    // `compose run` needs the data of the service's first container.
    let first = format!(
        "{}/{}/1",
        labels.get(compose::PROJECT)?,
        labels.get(compose::SERVICE)?
    );
    let has_predecessor =
        |(_, has): &&Node| has.containers.iter().any(|old| replaces(container, old));
    if let Some((node, _)) = survey.found.iter().find(has_predecessor) {
        return Some(node);
    }
    let id = index.home(&compose::slot(labels).unwrap_or(first))?;
    let absent = survey.failed.iter().map(|(node, _)| node);
    survey
        .found
        .iter()
        .map(|(node, _)| node)
        .chain(absent)
        .find(|node| node.id == id)
}

/// Returns whether Compose recreates `old`, which it stops only after it has created `new`.
fn replaces(new: &Container, old: &Container) -> bool {
    compose::slot(&new.labels).is_some_and(|slot| compose::slot(&old.labels) == Some(slot))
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

    /// Requires the test if some node passes it.
    fn prefer(&mut self, reason: &str, test: impl Fn(&Node) -> bool) {
        if self.nodes.iter().any(|node| test(node)) {
            self.require(reason, test);
        }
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
    index: &'a Index,
    home: Option<&'a NodeEngine>,
    /// The nodes that are part of the endpoint, but do not answer now.
    silent: Vec<&'a (NodeEngine, Error)>,
}

impl<'a> Search<'a> {
    /// Returns why a node that may hold an object cannot be asked.
    fn silent_holder(&self, kind: Kind, name: &str) -> Option<&Error> {
        let (_, error) = self
            .silent
            .iter()
            .find(|(node, _)| self.index.may_hold(node, kind, name))?;
        Some(error)
    }

    fn check_name(&self) -> Result<()> {
        let name = &self.needs.name;
        if name.is_empty() {
            return Ok(());
        }
        if let Some((node, other)) = self.survey.container(name) {
            let holder = if other.id.is_empty() { name } else { &other.id };
            return Err(name_conflict(name, holder, node));
        }
        if !self.needs.is_name_qualified
            && let Some(error) = self.silent_holder(Kind::Container, name)
        {
            return Err(Error::unavailable(format!(
                "{error}, and may have a container {name}: for a second one, write NODE/{name}"
            )));
        }
        Ok(())
    }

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

    fn is_home(&self, node: &NodeEngine) -> bool {
        self.home.is_some_and(|home| home.id == node.id)
    }

    fn home_has(&self, test: impl Fn(&Inventory) -> bool) -> bool {
        self.survey
            .found
            .iter()
            .any(|(node, has)| self.is_home(node) && test(has))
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

    fn follow_devices(&self, left: &mut Candidates) {
        for path in self.needs.devices.iter().filter(|path| self.exists(path)) {
            left.require(&format!("device {path}"), |(_, has)| {
                has.paths.contains(path)
            });
        }
    }

    /// Keeps the container with the copy of a volume that a service uses, unless the user has named a node or it has a copy of its own.
    fn follow_services(&self, left: &mut Candidates) -> Result<()> {
        let state = &self.index.state;
        if self.needs.names_node || !self.needs.pins.is_empty() {
            return Ok(());
        }
        for name in &self.needs.sought_volumes {
            let holders = homes::used_copies(state, name);
            if self.home_has(|has| has.keeps_volume(name)) {
                continue;
            }
            let is_holder =
                |(node, has): &Node| holders.contains(&&*node.id) && has.keeps_volume(name);
            let is_asked = |id: &&str| self.survey.found.iter().any(|(node, _)| node.id == *id);
            if self.survey.found.iter().any(is_holder) {
                left.require(&format!("a service's volume {name}"), is_holder);
            } else if let Some(holder) = holders.iter().find(|id| !is_asked(id)) {
                return Err(Error::unavailable(format!(
                    "node {} has a service's volume {name}, and does not answer: for another node's or a new one, write NODE/{name}",
                    homes::node_name(state, holder)
                )));
            }
        }
        Ok(())
    }

    /// Prefers the node on which a service keeps its data in a folder, unless the container has had a node before.
    fn follow_folders(&self, left: &mut Candidates) {
        if self.home.is_some() {
            return;
        }
        for path in &self.needs.paths {
            let holders = homes::used_folders(&self.index.state, path);
            left.prefer(&format!("a service's data in {path}"), |(node, has)| {
                holders.contains(&&*node.id) && self.needs.paths.is_subset(&has.paths)
            });
        }
    }

    fn follow_volumes(&self, left: &mut Candidates) -> Result<()> {
        for name in &self.needs.sought_volumes {
            let is_kept = self.survey.any(|has| has.keeps_volume(name));
            // Otherwise the absent node's volume of that name may be the one that is meant.
            let is_meant =
                is_kept && self.needs.names_node || self.home_has(|has| has.keeps_volume(name));
            let is_on_file_server = self.survey.any(|has| has.volumes.get(name) == Some(&false));
            if !is_meant
                && !is_on_file_server
                && let Some(error) = self.silent_holder(Kind::Volume, name)
            {
                return Err(Error::unavailable(format!(
                    "{error}, and may have the volume {name}: for another node's or a new one, write NODE/{name}"
                )));
            }
            if is_kept {
                left.require(&format!("volume {name}"), |(_, has)| has.keeps_volume(name));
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
                .any(|(_, has)| has.keeps_volume(name) && has.volumes[name])
            {
                continue;
            }
            left.prefer(&format!("volume {name}"), |(node, _)| self.is_home(node));
            if left.nodes.len() > 1 {
                return Err(Error::conflict(format!(
                    "volume {name} exists on {}: write NODE/{name}",
                    names(&left.nodes)
                )));
            }
        }
        Ok(())
    }

    fn exists(&self, path: &str) -> bool {
        self.survey.own.paths.contains(path) || self.survey.any(|has| has.paths.contains(path))
    }

    /// Keeps the container with the sources of its bind mounts, unless the user has named a node.
    fn follow_paths(&self, left: &mut Candidates) -> Result<()> {
        if self.needs.names_node {
            return Ok(());
        }
        let unknown = |path, error| {
            Err(Error::unavailable(format!(
                "{error}, and may have the data of {path}: to do without it, add constraint:node==NODE to the environment"
            )))
        };
        for path in &self.needs.paths {
            if self.exists(path) {
                left.require(
                    &format!("the missing source of bind mount {path}"),
                    |(_, has)| has.paths.contains(path),
                );
            } else if let Some((_, error)) = self.silent.first() {
                return unknown(path, error);
            }
        }
        let is_steered = self.needs.rules.iter().any(|rule| !rule.is_soft);
        for path in &self.needs.writable_paths {
            if let Some((_, error)) = self
                .survey
                .failed
                .iter()
                .find(|(node, _)| self.is_home(node))
            {
                return unknown(path, error);
            }
            let is_empty_here = !self
                .survey
                .any(|has| has.has_data_at(path) || has.special_paths.contains(path));
            if is_empty_here
                && !self.home_has(|has| has.paths.contains(path))
                && let Some((_, error)) = self.silent.first()
            {
                return unknown(path, error);
            }
            let reason = format!("the data in {path}");
            let has_own_data = |(node, has): &Node| self.is_home(node) && has.has_data_at(path);
            if !is_steered && self.home_has(|has| has.has_data_at(path)) {
                left.require(&reason, has_own_data);
            } else {
                left.prefer(&reason, has_own_data);
            }
        }
        for path in &self.needs.paths {
            left.prefer(&format!("the data in {path}"), |(_, has)| {
                has.has_data_at(path)
            });
        }
        Ok(())
    }

    fn has_loopback_port(&self) -> bool {
        self.needs
            .question
            .addresses
            .iter()
            .any(|address| address.is_loopback())
    }

    fn warnings(&self, node: &NodeEngine, has: &Inventory) -> Vec<String> {
        let name = &node.name;
        let mut warnings = Vec::new();
        if let Some(home) = self.home
            && home.id != node.id
        {
            warnings.push(format!(
                "the service moves from node {} to node {name}",
                home.name
            ));
        }
        if self.has_loopback_port() && !node.is_own {
            warnings.push(format!(
                "the ports on a loopback address answer only on node {name}"
            ));
        }
        let is_expected = node.is_own || self.is_home(node) || self.needs.names_node;
        for path in &self.needs.paths {
            if !has.has_data_at(path)
                && let Some((other, _)) = self
                    .survey
                    .found
                    .iter()
                    .find(|(_, other)| other.has_data_at(path))
            {
                warnings.push(format!(
                    "{path} is an empty directory on node {name}, but not on node {}",
                    other.name
                ));
            } else if !is_expected && self.survey.own.paths.contains(path) {
                warnings.push(format!(
                    "the container gets {path} of node {name}, not that of this manager"
                ));
            }
        }
        warnings
    }

    /// Ranks a node with the manager's image, or with its own if that one is missing or has another
    /// architecture. Returns `None` if the node lacks only the image.
    fn rank(&self, (node, inventory): &'a Node) -> Result<Option<(Ranking, &'a Image)>, Refusal> {
        let rank = self.planner.rank(&node.id, "")?;
        let sent = self.survey.own.image.iter();
        let images = Vec::from_iter(sent.chain(&inventory.image));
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
        left.nodes.retain(|node| self.rank(node).is_ok());
        if !self.needs.paths.is_empty() || self.has_loopback_port() {
            left.prefer("its home", |(node, _)| self.is_home(node));
            left.prefer("this manager's files or ports", |(node, _)| node.is_own);
        }
        left.nodes
            .retain(|node| matches!(self.rank(node), Ok(Some(_))));
        for rule in self.needs.rules.iter().filter(|rule| rule.is_soft) {
            left.prefer(&rule.text, |node| self.meets(rule, node));
        }
        let is_followed = self.needs.company == Company::Followed;
        if is_followed {
            left.prefer("its new volumes", |(_, has)| {
                !has.movable_volumes.is_empty()
            });
        }
        // Clients keep finding its published ports at the same address.
        left.prefer("its home", |(node, _)| self.is_home(node));
        let should_stay = |volume: &volume::CreateRequest| {
            // Scripts expect their volumes on the manager, and back them up into its folders.
            let labels = volume.labels.as_ref();
            let is_of_project = labels.is_some_and(|labels| labels.contains_key(compose::PROJECT));
            // A file server may admit only the node on which its volume was created.
            let options = volume.driver_opts.as_ref();
            let has_options = options.is_some_and(|options| !options.is_empty());
            !is_of_project || has_options || self.needs.company != Company::Alone
        };
        left.prefer("its new volumes", |(_, has)| {
            has.movable_volumes.values().any(should_stay)
        });
        if is_followed {
            left.prefer("the services beside it", |(node, _)| node.is_own);
        }
        left.prefer("its limits", |(node, _)| {
            self.planner.has_room_for_limits(&node.id)
        });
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
