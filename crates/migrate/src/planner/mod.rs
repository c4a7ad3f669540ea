//! Turns the inventories of two engines into a plan. Does no I/O.

pub mod compare;
pub mod order;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::inventory::{self, Container, Inventory, Key, Kind, Named, Selector, Side};
use crate::plan::{Object, Plan};

/// The reasons why objects cannot move, each with its remedy.
#[derive(Debug, Default)]
pub struct Obstacles(BTreeMap<Key, Vec<String>>);

impl Obstacles {
    pub fn add(&mut self, kind: Kind, id: &str, reason: impl Into<String>) {
        self.0.entry(kind.key(id)).or_default().push(reason.into());
    }
}

pub struct Planner<'a> {
    pub to: Side,
    pub source: &'a Inventory,
    pub target: &'a Inventory,
    /// The objects that Pontoon had before Docker's came. They do not go to Docker.
    pub own: &'a BTreeSet<Key>,
    pub leave: &'a [Selector],
}

impl Planner<'_> {
    /// The objects that do not move.
    pub fn left(&self) -> BTreeSet<Key> {
        let objects = self.source.objects().into_iter();
        let left = objects.filter(|object| self.is_named(object) || self.stays(&object.key));
        left.map(|object| object.key).collect()
    }

    fn is_named(&self, object: &Named) -> bool {
        self.leave.iter().any(|selector| object.matches(selector))
    }

    /// Docker keeps its images and networks, so none go back.
    fn stays(&self, key: &Key) -> bool {
        self.to == Side::Docker
            && (self.own.contains(key) || matches!(key.0, Kind::Image | Kind::Network))
    }

    /// Adds to the plan what moves, what stays and what blocks the move. `obstacles` are those that
    /// the survey has found on the disks.
    pub fn fill(&self, plan: &mut Plan, mut obstacles: Obstacles) {
        let moving = self.source.without(&self.left());
        self.find_clashes(&moving, plan, &mut obstacles);
        self.find_missing_plugins(&moving, &mut obstacles);
        for container in &moving.containers {
            for reason in self.obstacles_of(container, &moving) {
                obstacles.add(Kind::Container, &container.id, reason);
            }
        }
        let mut objects = self.source.objects();
        for (kind, name) in obstacles.0.keys() {
            if *kind == Kind::Setting {
                objects.push(Named::new(*kind, name, []));
            }
        }
        for selector in self.leave {
            if !objects.iter().any(|object| object.matches(selector)) {
                let Selector { kind, name } = selector;
                plan.first.push(format!(
                    "--leave {kind}:{name} names nothing that could stay behind: correct it"
                ));
            }
        }
        for object in &objects {
            let kind = object.key.0;
            let name = object.name();
            if self.is_named(object) || self.stays(&object.key) {
                let how = self.describe_left(object);
                plan.leaves
                    .extend(how.map(|how| Object::new(kind, name, how)));
            } else if let Some(reasons) = obstacles.0.get(&object.key) {
                let reasons = reasons.join("; it also ");
                plan.first.push(format!(
                    "{object} {reasons}; or go without it: --leave {kind}:{name}"
                ));
            } else {
                plan.moves.push(Object::new(kind, name, ""));
            }
        }
        self.check_stop(plan);
    }

    /// Finds what stopping the old engine would destroy, whether it moves or not.
    fn check_stop(&self, plan: &mut Plan) {
        for container in &self.source.containers {
            if container.auto_remove && self.source.is_live {
                plan.first.push(format!(
                    "container {} has --rm, so stopping it would delete its files and anonymous volumes: \
                     let it end, or save its data and create it again without --rm",
                    container.name
                ));
            }
        }
        if !self.source.running_tasks.is_empty() {
            plan.first.push(format!(
                "tasks still run under {}: {}; drain this node first (on a manager: docker node update --availability drain {})",
                self.to.other(),
                self.source.running_tasks.join(", "),
                self.source.node
            ));
        }
    }

    /// Finds the objects whose plugins stay behind. Another plugin with that name can take a log, but knows no
    /// volume or network.
    fn find_missing_plugins(&self, moving: &Inventory, obstacles: &mut Obstacles) {
        let mut check = |kind: Kind, id: &str, driver: &str| {
            if let Some(plugin) = self.source.plugin(driver)
                && moving.plugin(&plugin.id).is_none()
                && !(kind == Kind::Container && self.target.plugin(driver).is_some())
            {
                let reason = format!(
                    "needs the plugin {}, which stays with {}: create it again with another driver",
                    plugin.name,
                    self.to.other()
                );
                obstacles.add(kind, id, reason);
            }
        };
        for volume in moving.volumes.iter().filter(|volume| !volume.is_local()) {
            check(Kind::Volume, &volume.name, &volume.driver);
        }
        for network in &moving.networks {
            for driver in BTreeSet::from([&network.driver, &network.ipam_driver]) {
                check(Kind::Network, &network.id, driver);
            }
        }
        for container in &moving.containers {
            check(Kind::Container, &container.id, &container.log_driver);
        }
    }

    fn find_clashes(&self, moving: &Inventory, plan: &mut Plan, obstacles: &mut Obstacles) {
        let to = self.to;
        for plugin in &moving.plugins {
            if self.target.plugin(&plugin.name).is_some() {
                let reason = format!("exists under {to} too: remove one of them");
                obstacles.add(Kind::Plugin, &plugin.id, reason);
            }
        }
        for volume in &moving.volumes {
            let other = self.target.volume(&volume.name);
            if other.is_some_and(|other| other.is_local() || other.driver != volume.driver) {
                let reason = format!(
                    "exists under {to} too: remove one of them, or rename its directory below {}",
                    plan.to.display()
                );
                obstacles.add(Kind::Volume, &volume.name, reason);
            }
        }
        for network in &moving.networks {
            for other in self
                .target
                .networks
                .iter()
                .filter(|other| network.clashes_with(other))
            {
                let name = &other.name;
                if self.target.uses(other) {
                    let reason = format!(
                        "has the name or the subnet of {to}'s network {name}, which is in use: remove one of them"
                    );
                    obstacles.add(Kind::Network, &network.id, reason);
                } else {
                    plan.steps
                        .push(format!("replaces {to}'s unused network {name}"));
                }
            }
        }
        for image in &moving.images {
            for other in self
                .target
                .images
                .iter()
                .filter(|other| other.config != image.config)
            {
                for name in image.names.intersection(&other.names) {
                    plan.steps.push(format!(
                        "takes the name {name} from another image that {to} has"
                    ));
                }
            }
        }
        for container in &moving.containers {
            let other = self.target.container(&container.name);
            // A container that moves too takes its present name along.
            if other.is_some_and(|other| moving.container(&other.id).is_none()) {
                let reason = format!("has the name of another container under {to}: rename it");
                obstacles.add(Kind::Container, &container.id, reason);
            }
        }
    }

    fn obstacles_of(&self, container: &Container, moving: &Inventory) -> Vec<String> {
        let is_known = self.target.container(&container.id).is_some();
        if self.to == Side::Docker && !is_known {
            return vec![format!(
                "is unknown to Docker, and has to be created again there{}: save its own files and remove it",
                anonymous_volumes(container)
            )];
        }
        let mut reasons = Vec::new();
        if self.to == Side::Pontoon && is_known {
            reasons.push(
                "exists under Pontoon too, with files of its own: remove one of them".to_owned(),
            );
        }
        if matches!(&*container.state, "dead" | "removing") {
            reasons.push("is half removed: remove it with docker rm -f".to_owned());
        }
        if container.auto_remove && !self.source.is_live {
            reasons.push(
                "has --rm, so either engine deletes it at its start: save its data".to_owned(),
            );
        }
        if container.has_interfaces {
            reasons.push(
                "has interfaces that Docker cannot attach: remove them with pontoon detach"
                    .to_owned(),
            );
        }
        for name in &container.joins {
            if container.is_up() && !self.source.container(name).is_some_and(Container::is_up) {
                reasons.push(format!(
                    "could not start again, because it needs the container {name}, which does not run: stop it, or create it again"
                ));
            }
        }
        for needed in self.missing(container, moving) {
            reasons.push(format!(
                "needs the {needed}, which {} would not have: change or remove the container",
                self.to
            ));
        }
        reasons
    }

    /// Names the objects that a container needs and that stay behind.
    fn missing(&self, container: &Container, moving: &Inventory) -> Vec<String> {
        let mut missing = Vec::new();
        let is_its_image = |image: &&inventory::Image| image.id == container.image;
        if let Some(image) = self.source.images.iter().find(is_its_image) {
            let is_there = match self.to {
                Side::Pontoon => moving.images.iter().any(|other| other.id == image.id),
                Side::Docker => self
                    .target
                    .images
                    .iter()
                    .any(|other| other.config == image.config),
            };
            if !is_there {
                missing.push(image.named().to_string());
            }
        }
        for (_, name) in container.volumes() {
            if moving.volume(name).is_none() {
                missing.push(format!("volume {name}"));
            }
        }
        for network in container
            .networks
            .keys()
            .filter_map(|name| self.source.network(name))
        {
            if moving
                .network(&network.id)
                .or(self.target.network(&network.id))
                .is_none()
            {
                missing.push(format!("network {}", network.name));
            }
        }
        for other in container
            .joins
            .iter()
            .filter_map(|name| self.source.container(name))
        {
            if moving.container(&other.id).is_none() {
                missing.push(format!("container {}", other.name));
            }
        }
        missing
    }

    /// Says what becomes of an object that does not move. `None` if the other engine has it too.
    fn describe_left(&self, object: &Named) -> Option<String> {
        let from = self.to.other();
        let (kind, id) = &object.key;
        match (kind, self.to) {
            (Kind::Container, _) => {
                let volumes = anonymous_volumes(self.source.container(id)?);
                Some(format!("it stays with {from}, stopped{volumes}"))
            }
            (Kind::Image, Side::Docker) => {
                let image = self.source.images.iter().find(|image| image.id == *id)?;
                let how = "Docker lacks it, or one of its names: pull it again, or move it with docker save and docker load";
                (!self.target.has_image(image)).then(|| how.to_owned())
            }
            (Kind::Network, Side::Docker) => {
                let is_new = self.target.network(id).is_none();
                is_new.then(|| "only Pontoon has it: create it again".to_owned())
            }
            _ => Some(format!("it stays with {from}")),
        }
    }
}

/// Says how a container's successor finds the volumes that have no names from the user.
fn anonymous_volumes(container: &Container) -> String {
    let is_random = |name: &str| name.len() == 64 && name.bytes().all(|c| c.is_ascii_hexdigit());
    let anonymous = container.volumes().filter(|(_, name)| is_random(name));
    let flags: Vec<_> = anonymous
        .map(|(path, name)| format!("-v {name}:{path}"))
        .collect();
    if flags.is_empty() {
        return String::new();
    }
    format!(
        " (a new container finds its anonymous volumes only with {})",
        flags.join(" ")
    )
}
