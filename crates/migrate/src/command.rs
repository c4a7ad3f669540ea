//! One run of the command: deals with an interrupted move, plans, and carries the plan out.

use std::fs::File;

use anyhow::{Context as _, Result, bail};

use crate::data::relocation;
use crate::engines::Engines;
use crate::folders::{exists, is_same_file};
use crate::inventory::{Inventory, Kind, Side};
use crate::journal::{Journal, Move, Stage};
use crate::locate;
use crate::plan::{Object, Plan};
use crate::planner::Planner;
use crate::request::{Host, Request, progress};
use crate::roots::Roots;
use crate::survey::{self, Survey};
use crate::switch::Switch;

/// Plans a move, and carries it out unless it is a dry run or something blocks it.
pub async fn run(request: &Request, host: &impl Host) -> Plan {
    let mut plan = Plan::default();
    name_roots(&mut plan, &locate::usual(request), request.to);
    if let Err(error) = try_run(request, host, &mut plan).await {
        plan.refused.push(format!("{error:#}"));
    }
    plan
}

async fn try_run(request: &Request, host: &impl Host, plan: &mut Plan) -> Result<()> {
    let _lock = if request.dry_run {
        None
    } else {
        Some(lock(request)?)
    };
    if resume(request, host, plan).await? {
        return Ok(());
    }
    let (mut journal, roots) = match request.to {
        Side::Pontoon => begin_apply(request, host).await?,
        Side::Docker => begin_undo(request)?,
    };
    name_roots(plan, &roots, request.to);
    let mut engines = Engines {
        host,
        request,
        roots,
    };
    survey::host::check(&engines, plan)?;
    if engines.is_running(Side::Pontoon) && !request.manages_units {
        return Ok(());
    }
    let (source, target) = inventories(&engines, &mut journal, plan).await?;

    // The plan is for the places that the data will have.
    let place = relocation::better_place(request, &engines.roots);
    let mut future = engines.roots.clone();
    if let Some(place) = &place {
        let step = format!(
            "makes {} a link to {}, on Docker's disk",
            future.pontoon.display(),
            place.display()
        );
        plan.steps.push(step);
        future.pontoon.clone_from(place);
    }
    if request.to == Side::Pontoon {
        future.shares_volumes = survey::volumes::must_stay(&future, &source)?;
        engines.roots.shares_volumes = future.shares_volumes;
    }
    let planner = Planner {
        to: request.to,
        source: &source,
        target: &target,
        own: &journal.own_objects(),
        leave: &request.leave,
    };
    let current = Move {
        origin: request.to.other(),
        stage: Stage::Preparing,
        source: source.clone(),
        target: target.clone(),
        left: planner.left(),
    };
    let obstacles = survey::run(Survey::new(request, &future, &current, plan)?)?;
    planner.fill(plan, obstacles);
    if request.dry_run || !plan.is_ready() {
        return Ok(());
    }

    host.announce(plan);
    if let Some(place) = &place {
        relocation::relocate(&request.data_root, place)?;
    }
    host.claim(&request.data_root)?;
    let mut switch = Switch {
        engines,
        journal,
        current,
    };
    switch.journal.roots = Some(switch.engines.roots.clone());
    if request.to == Side::Pontoon {
        switch.journal.own = Some(target.keys());
        switch.journal.left = switch.current.left.clone();
    } else if !switch.journal.complete {
        // Release 0f95895 was interrupted, so Pontoon has nothing whole to go back to.
        switch.current.origin = Side::Docker;
        switch.current.stage = Stage::Moving;
        switch.current.source = switch.current.moving();
    }
    conclude(plan, switch.run(request.to).await);
    Ok(())
}

fn conclude(plan: &mut Plan, result: Result<()>) {
    plan.done = result.is_ok();
    plan.failure = result.err().map(|error| format!("{error:#}"));
}

fn name_roots(plan: &mut Plan, roots: &Roots, to: Side) {
    plan.from.clone_from(&roots.docker);
    plan.to.clone_from(&roots.pontoon);
    if to == Side::Docker {
        std::mem::swap(&mut plan.from, &mut plan.to);
    }
}

fn lock(request: &Request) -> Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let path = request.exec_root.join("migrate.lock");
    let open = |()| {
        File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
    };
    let file = disk::create_dirs(&request.exec_root, 0o711).and_then(open);
    let file = file.with_context(|| format!("cannot create {}", path.display()))?;
    if file.try_lock().is_err() {
        bail!("another pontoon migrate is running: wait for it");
    }
    Ok(file)
}

/// Continues an interrupted move. Returns whether that has answered the request.
async fn resume(request: &Request, host: &impl Host, plan: &mut Plan) -> Result<bool> {
    let journal = Journal::load(&request.data_root)?.unwrap_or_default();
    let Some(current) = journal.unfinished.clone() else {
        return Ok(false);
    };
    let roots = recorded_roots(request, &journal)?;
    name_roots(plan, &roots, request.to);
    let objects = current.moving().objects();
    plan.moves = objects
        .iter()
        .map(|object| Object::new(object.key.0, object.name(), ""))
        .collect();
    if request.dry_run {
        plan.steps.push(format!(
            "ends an interrupted move, with everything at {}",
            request.to
        ));
        return Ok(true);
    }
    progress("continuing an interrupted move");
    let engines = Engines {
        host,
        request,
        roots,
    };
    let mut switch = Switch {
        engines,
        journal,
        current,
    };
    match switch.settle_interrupted().await {
        Ok(None) => conclude(plan, switch.run(request.to).await),
        Ok(Some(side)) if side != request.to => {
            if Journal::load(&request.data_root)?.is_some_and(|journal| journal.is_interrupted()) {
                bail!(
                    "the interrupted move cannot be ended: remove the cause of the warning above, and try again"
                );
            }
            plan.moves.clear();
            return Ok(false);
        }
        ended => conclude(plan, ended.map(drop)),
    }
    Ok(true)
}

/// The places that the data was taken from, unless the user says that they have moved since.
fn recorded_roots(request: &Request, journal: &Journal) -> Result<Roots> {
    let mut roots = locate::usual(request);
    if let Some(recorded) = &journal.roots {
        let is_elsewhere = request
            .docker_root
            .as_ref()
            .is_some_and(|given| !is_same_file(given, &recorded.docker));
        if is_elsewhere && recorded.docker.exists() {
            bail!(
                "the data came from {}: correct --from",
                recorded.docker.display()
            );
        }
        roots.shares_volumes = recorded.shares_volumes;
        if !is_elsewhere {
            roots = Roots {
                pontoon: roots.pontoon,
                ..recorded.clone()
            };
        }
    }
    if !roots.docker.join("containers").is_dir() {
        bail!(
            "Docker's data is not in {}: mount its disk, or name its place with --from",
            roots.docker.display()
        );
    }
    Ok(roots)
}

async fn begin_apply(request: &Request, host: &impl Host) -> Result<(Journal, Roots)> {
    match Journal::load(&request.data_root)? {
        Some(journal) if journal.complete => {
            bail!("this host was moved before; pontoon migrate --undo moves it back")
        }
        Some(_) => {
            bail!("a move by an earlier release was interrupted: run pontoon migrate --undo first")
        }
        None => {}
    }
    let roots = locate::live_data(request, host).await?;
    if is_same_file(&roots.docker, &roots.pontoon) {
        bail!(
            "{}: both engines cannot keep their data in one directory: give Pontoon another --data-root",
            roots.docker.display()
        );
    }
    if exists(&roots.aside()) {
        bail!(
            "{}: Docker's data was moved to another data root: name that with --data-root",
            roots.aside().display()
        );
    }
    Ok((Journal::default(), roots))
}

fn begin_undo(request: &Request) -> Result<(Journal, Roots)> {
    if let Some(journal) = Journal::load(&request.data_root)? {
        let roots = recorded_roots(request, &journal)?;
        return Ok((journal, roots));
    }
    let roots = locate::usual(request);
    if !roots.node().is_moved() {
        bail!(
            "nothing was moved from {} to {}",
            roots.docker.display(),
            roots.pontoon.display()
        );
    }
    let mut journal = Journal::default();
    journal.complete = true;
    Ok((journal, roots))
}

/// Returns the inventories of the old engine and of the new one.
async fn inventories(
    engines: &Engines<'_, impl Host>,
    journal: &mut Journal,
    plan: &mut Plan,
) -> Result<(Inventory, Inventory)> {
    let roots = &engines.roots;
    let to = engines.request.to;
    let mut source = engines.inventory(to.other()).await?;
    let mut target = engines.inventory(to).await?;
    if is_same_file(&roots.volumes(), &roots.dockers_volumes()) {
        target.volumes.clear();
    }
    if plan.node.is_none() && !source.node.is_empty() && source.running_tasks.is_empty() {
        plan.then.push(format!(
            "{to} is not in the swarm: this host's node stays with {}",
            to.other()
        ));
        source.node.clear();
    }
    if to == Side::Pontoon {
        return Ok((source, target));
    }
    if Journal::load(&roots.pontoon)?.is_none() {
        // Releases up to 16a60e5 moved only the swarm's node.
        journal.own = Some(source.keys());
    } else if journal.complete {
        // Docker's records of the containers that were removed under Pontoon do not come back.
        let is_left = |id: &str| {
            journal.left.contains(&Kind::Container.key(id))
                || !exists(&roots.containers_aside().join(id))
        };
        target
            .containers
            .retain(|c| source.container(&c.id).is_some() || is_left(&c.id));
    } else {
        for container in target
            .containers
            .iter()
            .filter(|c| journal.running.contains_key(&c.id))
        {
            if source.container(&container.id).is_none() {
                source.containers.push(container.clone());
            }
        }
        for container in source
            .containers
            .iter_mut()
            .filter(|c| journal.running.contains_key(&c.id))
        {
            container.state = "running".to_owned();
        }
        source.volumes.append(&mut target.volumes);
    }
    Ok((source, target))
}
