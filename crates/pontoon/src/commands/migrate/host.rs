//! Plans the move of the whole host, and carries it out: the engines' data, the swarm's node, the kernel and the units.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use engine::migrate::{Journal, Roots, is_same_mount, transfer};
use engine_types::id::short;

use super::plan::{Plan, megabytes};
use super::units;
use crate::commands::clear;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::check_dockerd;
use crate::settings::Settings;

const DOCKER_SOCKET: &str = "/run/docker.sock";
const PONTOON_SOCKET: &str = "/run/pontoon.sock";

pub struct Host {
    pub roots: Roots,
    pub docker_exec: Option<PathBuf>,
    pub exec: PathBuf,
    /// The command stops and starts the engines itself.
    pub manages_units: bool,
    pub undo: bool,
}

/// A container that runs.
struct Running {
    id: String,
    name: String,
    is_task: bool,
}

fn names<'a>(containers: impl Iterator<Item = &'a Running>) -> String {
    let names: Vec<_> = containers.map(|c| c.name.as_str()).collect();
    names.join(", ")
}

impl Host {
    fn swarm(&self) -> swarm_node::migrate::DataRoots {
        swarm_node::migrate::DataRoots {
            docker: self.roots.docker.clone(),
            pontoon: self.roots.pontoon.clone(),
        }
    }

    /// Writes nothing.
    pub async fn plan(&self) -> Plan {
        let (mut from, mut to) = (self.roots.docker.clone(), self.roots.pontoon.clone());
        if self.undo {
            (from, to) = (to, from);
        }
        let mut plan = Plan {
            from,
            to,
            ..Plan::default()
        };
        if let Err(error) = self.fill(&mut plan).await {
            plan.refused.push(format!("{error:#}"));
        }
        plan
    }

    async fn fill(&self, plan: &mut Plan) -> Result<()> {
        let Roots {
            docker, pontoon, ..
        } = &self.roots;
        if !docker.is_dir() {
            bail!(
                "{}: no such directory: if Docker's data is elsewhere, use --from",
                docker.display()
            );
        }
        if docker.canonicalize().ok() == pontoon.canonicalize().ok() {
            bail!(
                "{}: both engines cannot keep their data in one directory: give this engine another --data-root",
                docker.display()
            );
        }
        let (journal, swarm) = (Journal::load(pontoon)?, self.swarm());
        let mut roots = self.roots.clone();
        let survey = match (&journal, self.undo) {
            (Some(journal), true) => roots.survey_undo(journal).await?,
            // Earlier releases moved only the node.
            (None, true) if swarm.is_moved() => Default::default(),
            (None, true) => bail!(
                "nothing was moved from {} to {}",
                docker.display(),
                pontoon.display()
            ),
            (Some(journal), false) if journal.complete => {
                bail!("this host was moved before; pontoon migrate --undo moves it back")
            }
            (_, false) => {
                if let Some(place) = self.better_data_root() {
                    plan.steps.push(format!(
                        "makes {} a link to {}, on Docker's file system",
                        pontoon.display(),
                        place.display()
                    ));
                    roots.pontoon = place;
                }
                roots.survey().await?
            }
        };
        let node = if self.undo {
            swarm.plan_undo()
        } else {
            swarm.plan()
        };
        (plan.node, plan.refused) = (node.node, node.refused);
        (plan.moves, plan.leaves, plan.bytes_needed) = (survey.moves, survey.stays, survey.bytes);
        (plan.first, plan.then) = (survey.conflicts, survey.notes);
        let target = if self.undo { docker } else { &roots.pontoon };
        let space = target
            .ancestors()
            .find_map(|path| rustix::fs::statvfs(path).ok());
        let free = space.map_or(u64::MAX, |space| {
            space.f_bfree.saturating_mul(space.f_frsize)
        });
        if free < plan.bytes_needed {
            plan.first.push(format!(
                "make room: {} has only {} free",
                target.display(),
                megabytes(free)
            ));
        }
        self.check_engines(plan)?;
        self.describe_switch(plan);
        Ok(())
    }

    /// A place on Docker's file system, if the default data root is on another one and holds nothing yet.
    fn better_data_root(&self) -> Option<PathBuf> {
        let Roots {
            docker, pontoon, ..
        } = &self.roots;
        let is_used =
            |name| std::fs::read_dir(pontoon.join(name)).is_ok_and(|mut all| all.next().is_some());
        let is_used = ["containers", "layers", "volumes", "swarm"]
            .into_iter()
            .any(is_used);
        if !self.manages_units || is_used || pontoon.is_symlink() || is_same_mount(docker, pontoon)
        {
            return None;
        }
        let docker = docker.canonicalize().ok()?;
        let places = [docker.with_file_name("pontoon"), docker.join("pontoon")];
        let is_mount_point = !is_same_mount(pontoon, pontoon.parent()?);
        places
            .into_iter()
            .find(|place| !is_mount_point && !place.exists() && is_same_mount(&docker, place))
    }

    fn dockers_containers(&self) -> Result<Vec<Running>> {
        let all = docker_data::containers(&self.roots.docker.join("containers"))?;
        let running = all.into_iter().filter(docker_data::Container::is_running);
        Ok(running
            .map(|c| Running {
                is_task: c.is_task(),
                id: c.id,
                name: c.name,
            })
            .collect())
    }

    fn own_containers(&self) -> Vec<Running> {
        let bundles = std::fs::read_dir(self.exec.join("containers"));
        let running = |bundle: std::fs::DirEntry| {
            let id = bundle.file_name().into_string().ok()?;
            let pid = std::fs::read_to_string(bundle.path().join("pid")).ok()?;
            let name = short(&id).to_owned();
            docker_data::is_running(pid.trim().parse().ok()?, &id).then_some(Running {
                id,
                name,
                is_task: false,
            })
        };
        bundles
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(running)
            .collect()
    }

    fn is_pontoon_running(&self) -> bool {
        docker_data::is_locked(&self.roots.pontoon.join("engine.redb"))
    }

    /// Neither engine may run during the move, nor any container.
    fn check_engines(&self, plan: &mut Plan) -> Result<()> {
        let drain = format!(
            "on a manager: docker node update --availability drain {}",
            plan.node.as_ref().map_or("NODE", |node| &node.id)
        );
        let (dockers, own) = (self.dockers_containers()?, self.own_containers());
        let is_docker_running = docker_data::is_in_use(&self.roots.docker);
        let stops = |is_running, is_source| self.manages_units && is_running && is_source;
        let tasks = names(dockers.iter().filter(|c| c.is_task));
        let standalone = names(dockers.iter().filter(|c| !c.is_task));
        if !is_docker_running && !dockers.is_empty() {
            plan.first.push(format!("containers are running although dockerd is not: start dockerd, so that they can be stopped cleanly: {}", names(dockers.iter())));
        } else {
            if !tasks.is_empty() {
                plan.first.push(format!("tasks run under dockerd and would be cut: {tasks}; move them to other nodes ({drain})"));
            }
            if !standalone.is_empty() && !stops(is_docker_running, !self.undo) {
                plan.first.push(format!("containers run under dockerd and would be cut: {standalone}; stop dockerd with them"));
            }
        }
        if is_docker_running && !self.manages_units {
            plan.first.push(format!(
                "dockerd runs on {}: stop it (systemctl stop docker.socket docker)",
                self.roots.docker.display()
            ));
        }
        // In a swarm, tasks that are stopped would come back.
        if !own.is_empty() && !stops(self.is_pontoon_running(), self.undo && plan.node.is_none()) {
            plan.first.push(format!(
                "containers run under this engine: {}; stop them (docker stop; tasks, {drain})",
                names(own.iter())
            ));
        }
        if self.is_pontoon_running() && !self.manages_units {
            plan.first.push(format!(
                "this engine runs on {}: stop it (SIGTERM to pontoon daemon)",
                self.roots.pontoon.display()
            ));
        }
        Ok(())
    }

    fn describe_switch(&self, plan: &mut Plan) {
        let (old, new) = if self.undo {
            ("Pontoon", "Docker")
        } else {
            ("Docker", "Pontoon")
        };
        if self.manages_units {
            plan.steps.push(format!("stops the containers and {old}, and starts {new} and the containers; {new} starts at boot from then on"));
        }
        plan.steps.push(format!(
            "removes {old}'s bridges, routes and firewall rules"
        ));
        match (self.undo, self.manages_units) {
            (true, true) if units::can_start_docker() => {}
            (true, true) => plan.then.push("install Docker again: apt install docker-ce, or docker.io".into()),
            (true, false) => plan.then.push("start dockerd: systemctl enable --now docker.socket docker".into()),
            (false, false) => plan.then.push(format!(
                "keep dockerd from starting again: systemctl disable docker.socket docker; start this engine: pontoon daemon --data-root {}",
                self.roots.pontoon.display()
            )),
            (false, true) => {
                for file in units::overrides() {
                    plan.first.push(format!(
                        "{} would start dockerd in Pontoon's place: put its flags into /etc/docker/daemon.json, and remove it",
                        file.display()
                    ));
                }
                match Settings::with_flags([]) {
                    Err(error) => plan.first.push(format!("Pontoon would not start: {error:#}")),
                    Ok(settings) if settings.data_root != self.roots.pontoon => plan.first.push(format!(
                        "Pontoon's settings name the data root {}: give it as --data-root", settings.data_root.display()
                    )),
                    Ok(_) => {}
                }
            }
        }
    }

    pub async fn carry_out(&self, plan: &mut Plan) -> Result<()> {
        let pontoon = &self.roots.pontoon;
        if !self.undo
            && let Some(place) = self.better_data_root()
        {
            relocate(pontoon, &place)?;
        }
        crate::data_root::claim(pontoon)?;
        let stored = Journal::load(pontoon)?;
        let has_data = !self.undo || stored.is_some();
        let mut journal = stored.map_or_else(|| self.roots.new_journal(), Ok)?;
        if self.undo && journal.complete {
            journal.running = self
                .own_containers()
                .into_iter()
                .map(|c| (c.id, Default::default()))
                .collect();
        }
        journal.complete = false;
        if has_data {
            journal.save(pontoon)?;
        }
        let moved = self.move_data(&journal, has_data, plan).await;
        moved.context("the move is not complete, and no data is lost: run the command again, or pontoon migrate --undo")?;
        plan.done = true;
        if self.manages_units {
            self.start(&journal, plan).await?;
        }
        Ok(())
    }

    async fn move_data(&self, journal: &Journal, has_data: bool, plan: &mut Plan) -> Result<()> {
        let (roots, swarm, progress) = (&self.roots, self.swarm(), &|step| eprintln!("{step}"));
        if self.manages_units {
            self.stop().await?;
            // Now that no daemon has them open, our own records can be compared, too.
            *plan = self.plan().await;
            if let Some(reason) = plan.refused.iter().chain(&plan.first).next() {
                bail!("{reason}");
            }
        }
        if self.undo {
            if has_data {
                roots.undo(journal, progress).await?;
            }
            if swarm.is_moved() {
                swarm.undo()?;
            }
            clear::clear(&self.exec).await?;
            return Ok(Journal::remove(&roots.pontoon)?);
        }
        roots.apply(journal, progress).await?;
        if plan.node.is_some() || swarm.is_moved() {
            swarm.apply()?;
        }
        // The links of a dockerd on another data root have the same names.
        if check_dockerd().is_ok() {
            let namespaces = self.docker_exec.as_ref().map(|exec| exec.join("netns"));
            netstate::remove_docker_leftovers(
                namespaces.as_deref(),
                KERNEL_MARK,
                &roots.bridges()?,
            )?;
        }
        rustix::fs::sync();
        Ok(Journal {
            complete: true,
            ..journal.clone()
        }
        .save(&roots.pontoon)?)
    }

    async fn stop(&self) -> Result<()> {
        let (socket, running) = if self.undo {
            (PONTOON_SOCKET, self.own_containers())
        } else {
            (DOCKER_SOCKET, self.dockers_containers()?)
        };
        eprintln!("stopping {} containers and their engine", running.len());
        let ids = running.into_iter().map(|container| container.id).collect();
        // A dockerd that does not listen on this socket stops them itself. What still runs then is found.
        units::each_container(socket, "stop", ids).await;
        units::stop_engines()?;
        if docker_data::is_in_use(&self.roots.docker) || self.is_pontoon_running() {
            bail!("an engine runs that systemd has not started: stop it");
        }
        Ok(())
    }

    async fn start(&self, journal: &Journal, plan: &mut Plan) -> Result<()> {
        eprintln!("starting the engine and the containers");
        let started = if self.undo {
            units::start_docker()
        } else {
            units::start_pontoon()
        };
        started.context("the data is moved, but the engine does not start")?;
        let mut ids: Vec<String> = journal.running.keys().cloned().collect();
        if self.undo {
            let containers = self.roots.docker.join("containers");
            ids.retain(|id| containers.join(id).exists() && units::can_start_docker());
        } else {
            ids.retain(|id| self.roots.pontoon.join("containers").join(id).exists());
        }
        // A container that joins another one's namespaces starts only after that.
        loop {
            let count = ids.len();
            let failed = units::each_container(DOCKER_SOCKET, "start", ids).await;
            if failed.is_empty() || failed.len() == count {
                let failures = failed
                    .iter()
                    .map(|(id, error)| format!("container {} did not start: {error:#}", short(id)));
                plan.then.extend(failures);
                return Ok(());
            }
            ids = failed.into_iter().map(|(id, _)| id).collect();
        }
    }
}

fn relocate(data_root: &Path, place: &Path) -> Result<()> {
    if data_root.exists() {
        units::stop_pontoon()?;
        transfer(data_root, place)?;
    }
    disk::create_dirs(place, 0o710)?;
    Ok(std::os::unix::fs::symlink(place, data_root)?)
}
