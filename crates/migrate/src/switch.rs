//! Carries out a move, stage by stage. The way back after a failure is the same code with the other
//! engine as its goal, and so is the continuation of an interrupted move.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};

use crate::data::reserve::Reserve;
use crate::data::{self, networks};
use crate::engines::Engines;
use crate::journal::{Journal, Move, Stage};
use crate::planner::compare::{addition, change, differences};
use crate::planner::inventory::Side;
use crate::request::{Host, progress, tolerate};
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
            return self.go_back().await;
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
            return self.finish(to).await;
        };
        progress(format_args!(
            "the move failed, and is taken back: {error:#}"
        ));
        match self.go_back().await {
            Ok(()) => {
                bail!("{error:#}\nThe move was taken back: {origin} has everything as before")
            }
            Err(second) => bail!("{error:#}\nThe way back failed too: {second:#}"),
        }
    }

    async fn go_back(&mut self) -> Result<()> {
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
            return self.finish(origin).await;
        }
        // The journal knows what ran. It stays for one more attempt, which the user asks for.
        if self.engines.request.to != origin {
            bail!("{origin} has the data, but: {}\n{remedy}", found.join("; "));
        }
        self.finish(origin).await?;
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
        let expected = self.current.expected(side);
        let is_exact = is_forward && side == Side::Pontoon;
        if !self.can_start(side) {
            if self.engines.request.manages_units {
                units::remove_aliases()?;
            }
            return Ok(differences(
                &expected,
                &self.engines.inventory(side).await?,
                is_exact,
            ));
        }
        self.start_engine(side).await?;
        if !is_forward && self.current.stage == Stage::Preparing {
            // Nothing has moved, so a missing object is one that a user has removed.
            let mut present = self.engines.inventory(side).await?;
            for container in &mut present.containers {
                if let Some(before) = expected.container(&container.id).filter(|c| c.is_up()) {
                    *container = before.clone();
                }
            }
            return self.engines.restore(side, &present, false).await;
        }
        self.engines.restore(side, &expected, is_exact).await
    }

    fn can_start(&self, side: Side) -> bool {
        self.engines.request.manages_units && (side == Side::Pontoon || units::can_start_docker())
    }

    async fn start_engine(&self, side: Side) -> Result<()> {
        if !self.engines.is_running(side) {
            let held =
                data::hold_stopped(&self.engines.roots, side, &self.current.expected(side)).await;
            tolerate(held, side == self.current.origin)?;
        }
        self.engines.start_engine(side).await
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
        self.enter(Stage::Moving)?;
        if side == Side::Pontoon {
            data::to_pontoon(&roots, &self.current).await?;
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

    async fn stop(&self, side: Side) -> Result<()> {
        self.check_unchanged().await?;
        // Without the engine's help, `check_stopped` finds what still runs.
        tolerate(self.engines.stop_containers(side).await, true)?;
        self.check_unchanged().await?;
        progress(format_args!("stopping {side}"));
        units::stop_engines()
    }

    /// Fails if somebody has used the old engine since the plan was made.
    async fn check_unchanged(&self) -> Result<()> {
        let Move { origin, source, .. } = &self.current;
        if self.current.stage == Stage::Preparing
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
    async fn finish(&mut self, side: Side) -> Result<()> {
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
        tolerate(finished.await, true)
    }

    /// Ends an interrupted move where it is, if the engine there may have been used since: its
    /// inventory in the journal is out of date then. Returns that engine.
    pub async fn end_if_outdated(&mut self) -> Result<Option<Side>> {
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
        let is_untouched = *stage == Stage::Preparing && !source.is_live && side == Side::Docker;
        if self.can_start(side) && *stage != Stage::Tidying && !is_untouched {
            if self.start_engine(side).await.is_err() {
                return Ok(None);
            }
            let now = self.engines.inventory(side).await?;
            let is_outdated = match stage {
                Stage::Preparing => change(source, &now).is_some(),
                // Pontoon's records lack whatever has happened under Docker since.
                Stage::Starting(Side::Docker) if self.engines.request.to == Side::Pontoon => true,
                _ => addition(&[source, target], &now).is_some(),
            };
            if !is_outdated {
                return Ok(None);
            }
            let expected = self.current.expected(side);
            let errors = self
                .engines
                .start_containers(side, &expected, &mut BTreeMap::new())
                .await?;
            errors.iter().for_each(progress);
        }
        self.finish(side).await?;
        Ok(Some(side))
    }
}
