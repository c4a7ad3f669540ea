//! Carries out a move, stage by stage. The rollback after a failure is the same code with the other
//! engine as its goal, and so is the continuation of an interrupted move.

use anyhow::{Result, anyhow, bail};

use crate::convert::networks;
use crate::data;
use crate::data::reserve::Reserve;
use crate::engines::Engines;
use crate::inventory::Side;
use crate::journal::{Journal, Move, Stage};
use crate::planner::compare::{addition, change, removal};
use crate::request::{Host, progress, tolerate, warn_on_error};
use crate::restore::restore;
use crate::roots::KEPT_SETTINGS;
use crate::units;

pub struct Switch<'a, H> {
    pub engines: Engines<'a, H>,
    pub journal: Journal,
    pub current: Move,
}

impl<H: Host> Switch<'_, H> {
    /// Brings the host to an engine. After a failure, the other engine has it again.
    pub async fn run(&mut self, to: Side) -> Result<()> {
        let origin = self.current.origin;
        if to == origin {
            return self.roll_back().await;
        }
        let roots = self.engines.roots.clone();
        let moved = async {
            let _reserve = Reserve::take(&roots, &self.current.source)?;
            self.enter(self.current.stage)?;
            let found = self.go(to).await?;
            if !found.is_empty() {
                bail!("{to} differs from {origin}: {}", found.join("; "));
            }
            Ok(())
        };
        let Err(error) = moved.await else {
            self.finish(to).await;
            return Ok(());
        };
        progress(format_args!(
            "the move failed, and is taken back: {error:#}"
        ));
        match self.roll_back().await {
            Ok(()) => {
                bail!("{error:#}\nThe move was taken back: {origin} has everything as before")
            }
            Err(second) => bail!("{error:#}\nTaking the move back failed too: {second:#}"),
        }
    }

    async fn roll_back(&mut self) -> Result<()> {
        let origin = self.current.origin;
        Reserve::release(&self.engines.roots);
        let flag = if origin == Side::Docker {
            "--undo"
        } else {
            "--apply"
        };
        let remedy = format!("No data is lost: remove the cause, and run pontoon migrate {flag}");
        let found = self
            .go(origin)
            .await
            .map_err(|error| anyhow!("{error:#}\n{remedy}"))?;
        if found.is_empty() {
            self.finish(origin).await;
            return Ok(());
        }
        // The journal knows what ran. It stays for one more attempt, which the user asks for.
        if self.engines.request.to != origin {
            bail!("{origin} has the data, but: {}\n{remedy}", found.join("; "));
        }
        self.finish(origin).await;
        bail!("{origin} has the data, but: {}", found.join("; "))
    }

    /// Gives an engine the data and starts it. Returns its differences from the inventory.
    async fn go(&mut self, side: Side) -> Result<Vec<String>> {
        let is_forward = side != self.current.origin;
        if self.current.holder() != Some(side) {
            self.hand_over(side).await?;
        }
        if side == Side::Docker && !is_forward {
            // Docker may need the space. `finish` tries again, and reports a failure.
            let _ = data::tidy(&self.engines.roots, &self.journal, &self.current).await;
        }
        if self.current.stage == Stage::Preparing {
            return Ok(Vec::new());
        }
        self.hold_containers(side, false).await?;
        if !self.can_start(side) {
            if self.engines.request.manages_units {
                units::remove_aliases()?;
            }
            return Ok(self
                .current
                .differences(side, &self.engines.inventory(side).await?));
        }
        self.engines.start_engine(side).await?;
        let mut current = self.current.clone();
        if current.stage == Stage::Stopping {
            // Nothing has moved, so a missing object is one that a user has removed.
            current.source = self.engines.inventory(side).await?;
            for container in &mut current.source.containers {
                if let Some(before) = self
                    .current
                    .source
                    .container(&container.id)
                    .filter(|c| c.is_up())
                {
                    *container = before.clone();
                }
            }
        }
        restore(&self.engines, side, current).await
    }

    fn can_start(&self, side: Side) -> bool {
        self.engines.request.manages_units && (side == Side::Pontoon || units::can_start_docker())
    }

    /// Keeps an engine from starting containers by itself: those that did not run, and those that
    /// this command will start in their order. If a user may have used the engine since the plan was
    /// made, unknown containers are theirs, and keep their restart policies.
    async fn hold_containers(&self, side: Side, may_be_used: bool) -> Result<()> {
        if self.engines.is_running(side) {
            return Ok(());
        }
        let expected = self.current.expected(side);
        // Without states, Docker's restart policies decide as they did before.
        if side == Side::Docker && !expected.is_live {
            return Ok(());
        }
        let starts_them = expected.is_live && self.can_start(side);
        let is_held = |id: &str| {
            if let Some(container) = expected.container(id) {
                return starts_them || (expected.is_live && !container.is_up());
            }
            let is_known = [&self.current.source, &self.current.target]
                .iter()
                .any(|known| known.container(id).is_some());
            is_known || !may_be_used
        };
        let held = data::hold(&self.engines.roots, side, is_held).await;
        tolerate(held, side == self.current.origin)
    }

    async fn hand_over(&mut self, side: Side) -> Result<()> {
        let roots = self.engines.roots.clone();
        let request = self.engines.request;
        if side == Side::Pontoon && self.current.origin == Side::Docker {
            if request.manages_units {
                units::stop_pontoon()?;
            }
            // Layers never change, so the containers can keep running meanwhile.
            data::images::import(&roots, &self.current.moving()).await?;
        }
        if request.manages_units {
            self.stop(side.other()).await?;
        }
        self.engines.check_stopped()?;
        data::plugins::stop(&roots.plugins(side.other())).await?;
        self.enter(Stage::Moving)?;
        if side == Side::Pontoon {
            data::to_pontoon(&roots, &self.current).await?;
            if self.current.origin == Side::Docker {
                // The next daemon then looks for Docker's behaviour that it has to keep.
                let kept = roots.pontoon.join(KEPT_SETTINGS);
                disk::remove_file(&kept, disk::Survives::PowerCut)?;
            }
            // The links of a dockerd on another data root have the same names.
            if self.engines.host.dockerd().is_none() {
                progress("removing Docker's links and firewall rules");
                let namespaces = roots.docker_exec.as_ref().map(|exec| exec.join("netns"));
                let bridges = networks::bridge_names(&roots)?;
                netstate::remove_docker_leftovers(
                    namespaces.as_deref(),
                    request.kernel_mark,
                    &bridges,
                )?;
            }
        } else {
            data::to_docker(&roots, &self.journal, &self.current).await?;
            progress("removing Pontoon's links and firewall rules");
            let cleared = self.engines.host.clear_kernel(&request.exec_root);
            tolerate(cleared, side == self.current.origin)?;
        }
        self.enter(Stage::Starting(side))
    }

    async fn stop(&mut self, side: Side) -> Result<()> {
        self.check_unchanged().await?;
        if self.current.stage == Stage::Preparing {
            self.enter(Stage::Stopping)?;
        }
        // `check_stopped` finds the containers that still run.
        warn_on_error(
            self.engines
                .stop_containers(side, &self.current.source)
                .await,
        );
        self.check_unchanged().await?;
        progress(format_args!("stopping {side}"));
        units::stop_engines()?;
        if self.current.origin == Side::Docker && side == Side::Pontoon {
            self.engines.end_orphans().await?;
        }
        Ok(())
    }

    /// Fails if somebody has used the old engine since the plan was made.
    async fn check_unchanged(&self) -> Result<()> {
        let Move { origin, source, .. } = &self.current;
        if matches!(self.current.stage, Stage::Preparing | Stage::Stopping)
            && self.engines.is_running(*origin)
            && let Some(object) = change(source, &self.engines.inventory(*origin).await?)
        {
            bail!(
                "{object} has changed since the plan was made: stop the programs that use {origin}, and try again"
            );
        }
        Ok(())
    }

    /// Records a stage before it begins.
    fn enter(&mut self, stage: Stage) -> Result<()> {
        let next = Move {
            stage,
            ..self.current.clone()
        };
        self.journal.complete = next.holder() == Some(Side::Pontoon);
        self.journal.unfinished = Some(next);
        self.journal.save(&self.engines.roots.pontoon)?;
        self.current.stage = stage;
        Ok(())
    }

    /// Ends the move at the engine that has the data.
    async fn finish(&mut self, side: Side) {
        let roots = self.engines.roots.clone();
        Reserve::release(&roots);
        let finished = async {
            if side == Side::Pontoon {
                self.journal.unfinished = None;
                return self.journal.save(&roots.pontoon);
            }
            if Journal::load(&roots.pontoon)?.is_some() {
                self.enter(Stage::Tidying)?;
                data::tidy(&roots, &self.journal, &self.current).await?;
            }
            Journal::remove(&roots.pontoon)
        };
        // The host works, and the next run of the command does the rest.
        warn_on_error(finished.await);
    }

    /// Stops an engine that does not work, and fails if its files have a container or a volume that
    /// the interrupted move does not know, and would leave behind.
    async fn stop_and_check_files(&self, side: Side, failure: &anyhow::Error) -> Result<()> {
        if self.engines.is_running(side) {
            // Docker would stop its containers, and delete those with `--rm`.
            if side == Side::Docker {
                bail!("{failure:#}");
            }
            units::stop_pontoon()?;
        }
        // A rollback must not need an engine whose files cannot be read.
        let Ok(mut stored) = self.engines.inventory(side).await else {
            return Ok(());
        };
        stored.images.clear();
        stored.networks.clear();
        if let Some(object) = addition(&[&self.current.source, &self.current.target], &stored) {
            bail!(
                "{failure:#}\n{object} is newer than the interrupted move: get {side} to run, and try again"
            );
        }
        Ok(())
    }

    /// Starts the engine at which a move was interrupted, and asks whether it has been used since.
    /// If so, the journal's inventory is out of date: the move ends there. This then returns that
    /// engine, or its differences from the inventory as an error.
    pub async fn settle_interrupted(&mut self) -> Result<Option<Side>> {
        let Some(side) = self.current.holder() else {
            return Ok(None);
        };
        Reserve::release(&self.engines.roots);
        let Move {
            stage,
            source,
            target,
            ..
        } = &self.current;
        let mut found = Vec::new();
        if self.can_start(side) && matches!(stage, Stage::Stopping | Stage::Starting(_)) {
            warn_on_error(self.hold_containers(side, true).await);
            let asked = async {
                self.engines.start_engine(side).await?;
                self.engines.inventory(side).await
            };
            let now = match asked.await {
                Ok(now) => now,
                Err(error) => {
                    self.stop_and_check_files(side, &error).await?;
                    return Ok(None);
                }
            };
            let removed = removal(&self.current.expected(side), &now);
            if removed.or(addition(&[source, target], &now)).is_some() {
                found = self.current.differences(side, &now);
            } else if *stage == Stage::Starting(Side::Docker)
                && self.engines.request.to == Side::Pontoon
            {
                // Pontoon's records lack whatever has happened under Docker since.
                found = restore(&self.engines, side, self.current.clone()).await?;
            } else {
                return Ok(None);
            }
        }
        self.finish(side).await;
        if !found.is_empty() {
            bail!(
                "the interrupted move ends at {side}, which has been used since: {}\nStart the containers that you still want. Then you can move the host again",
                found.join("; ")
            );
        }
        Ok(Some(side))
    }
}
