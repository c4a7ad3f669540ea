//! Moves of data, and random histories in which a model of the nodes' disks follows the tasks.

use std::collections::BTreeMap;

use raft_store::Kind;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State;

use super::{
    Simulation, add_job, constrain, force, keeper, mount, outcome, set_replicas, start_first,
    start_with, write,
};
use crate::ext::TaskExt as _;
use crate::homes::{self, MOVE, Move, Phase};

fn begin(sim: &mut Simulation, service: &str, to: &str) -> Result<Move, String> {
    let plan = homes::plan(&sim.state, &sim.state.services[service], None, to)?;
    write(sim, MOVE, plan.record.entries());
    sim.settle();
    Ok(plan.record)
}

fn phase(sim: &Simulation) -> Option<Phase> {
    Move::of(&sim.state).map(|own| own.phase)
}

/// Takes the command's step, and lets the swarm work without the time passing.
fn step(sim: &mut Simulation, phase: Phase) {
    if let Some(own) = Move::of(&sim.state) {
        write(sim, MOVE, Move { phase, ..own }.entries());
    }
    for _ in 0..3 {
        sim.settle();
        sim.step_agents();
    }
    sim.settle();
}

#[test]
fn all_that_share_data_move_together() {
    let mut sim = start_with(keeper("data"));
    sim.service("app", 2, |spec| {
        mount(spec, "data", true);
        mount(spec, "/srv/app", false);
    });
    sim.service("cron", 1, keeper("/srv/app/spool"));
    sim.update_service("cron", |spec| constrain(spec, "n2"));
    sim.run();
    sim.update_service("cron", |spec| spec.task.as_mut().unwrap().placement = None);
    sim.run();
    let record = begin(&mut sim, "db", "n1").unwrap();
    assert_eq!(record.copies.len(), 3);
    assert_eq!(phase(&sim), Some(Phase::Copying));
    assert_eq!(sim.running("app").len(), 2);
    let moving = [engine_types::overview::Kind::Moving];
    assert_eq!(sim.conditions("app"), moving);
    step(&mut sim, Phase::Stopping);
    assert_eq!(sim.conditions("db"), moving);
    assert_eq!(phase(&sim), Some(Phase::Stopped));
    assert!(!record.has_arrived(&sim.state));
    step(&mut sim, Phase::Copied);
    assert!(record.has_arrived(&sim.state));
    for (service, nodes) in [("db", "n1"), ("app", "n1 n1"), ("cron", "n1")] {
        assert_eq!(outcome(&mut sim, service), nodes);
    }
}

#[test]
fn a_reader_that_is_not_tied_to_the_data_holds_no_move_up() {
    let mut sim = start_with(keeper("/srv/db"));
    sim.service("static", 2, |spec| {
        mount(spec, "/srv/db/static", true);
        constrain(spec, "n2");
    });
    sim.run();
    let record = begin(&mut sim, "db", "n1").unwrap();
    step(&mut sim, Phase::Stopping);
    step(&mut sim, Phase::Copied);
    assert!(record.has_arrived(&sim.state));
}

#[test]
fn a_backup_of_the_folder_above_takes_no_other_service_along() {
    let mut sim = start_with(keeper("/srv/db"));
    sim.service("wiki", 1, |spec| {
        keeper("/srv/wiki")(spec);
        constrain(spec, "n2");
    });
    sim.run();
    add_job(&mut sim, "backup", |spec| mount(spec, "/srv", true));
    assert_eq!(outcome(&mut sim, "backup"), "n2");
    assert_eq!(begin(&mut sim, "db", "n1").unwrap().copies.len(), 1);
}

#[test]
fn a_move_whose_command_falls_silent_leaves_the_old_copy_in_use() {
    for last in [Phase::Copying, Phase::Stopping, Phase::Cancelled] {
        let mut sim = start_with(keeper("data"));
        let record = begin(&mut sim, "db", "n1").unwrap();
        step(&mut sim, last);
        sim.change_leader();
        assert_eq!(outcome(&mut sim, "db"), "n2");
        assert_eq!(phase(&sim), None);
        assert!(!record.has_arrived(&sim.state));
        begin(&mut sim, "db", "n1").unwrap();
        step(&mut sim, Phase::Stopping);
        step(&mut sim, Phase::Copied);
        assert_eq!(outcome(&mut sim, "db"), "n1");
    }
}

#[test]
fn a_move_never_replaces_a_copy_that_is_in_use() {
    let mut sim = start_with(keeper("data"));
    sim.service("standby", 1, |spec| {
        keeper("data")(spec);
        constrain(spec, "n1");
    });
    sim.run();
    let refusal = begin(&mut sim, "db", "n1").unwrap_err();
    assert!(
        refusal.starts_with("standby.1 has its own data"),
        "{refusal}"
    );
    assert!(
        begin(&mut sim, "web", "n1")
            .unwrap_err()
            .contains("has no data")
    );
}

/// The volume `data` on each node holds the number of the last write that it has seen.
struct Site {
    sim: Simulation,
    service: String,
    disks: BTreeMap<String, u64>,
    last_write: u64,
}

impl Site {
    /// Lets each open task of the database read and write, also on a node that is cut off.
    fn work(&mut self) {
        for task in self.sim.state.tasks.values() {
            let is_open = task.observed() >= pb::TaskState::Starting && !task.ended();
            if !is_open || !task.service_id.starts_with("db") && !task.service_id.starts_with("job")
            {
                continue;
            }
            let disk = self.disks.entry(task.node_id.clone()).or_default();
            if task.job_iteration.is_none() {
                assert_eq!(
                    *disk, self.last_write,
                    "{} on {}",
                    task.service_id, task.node_id
                );
                self.last_write += 1;
                *disk = self.last_write;
            } else if task.should_run() && task.observed() == pb::TaskState::Starting {
                assert_eq!(*disk, self.last_write, "a job on {}", task.node_id);
            }
        }
    }

    fn play(&mut self, random: &mut StdRng, step: usize) {
        let sim = &mut self.sim;
        let node = format!("n{}", random.random_range(1..=3));
        let service = self.service.clone();
        match random.random_range(0..14) {
            0 => sim.set_node_state(&node, State::Down),
            1 => sim.set_node_state(&node, State::Disconnected),
            2 => sim.set_availability(&node, Availability::Drain),
            3..=5 => {
                sim.set_node_state(&node, State::Ready);
                sim.set_availability(&node, Availability::Active);
            }
            6 => sim.update_service(&service, force),
            7 => sim.update_service(&service, |spec| {
                set_replicas(spec, random.random_range(0..4))
            }),
            8 => {
                sim.remove(Kind::Service, &service);
                self.service = format!("db{step}");
                sim.service(&self.service, 1, keeper("data"));
            }
            // A job that is older than all data has nothing to find.
            9 if self.last_write > 0 => {
                add_job(sim, &format!("job{step}"), |spec| mount(spec, "data", true))
            }
            10 => sim.change_leader(),
            11 => sim.advance(30),
            _ => self.advance_move(&node),
        }
    }

    fn advance_move(&mut self, to: &str) {
        let sim = &mut self.sim;
        let Some(mut own) = Move::of(&sim.state) else {
            let _ = begin(sim, &self.service, to);
            return;
        };
        if own.phase == Phase::Copying {
            own.phase = Phase::Stopping;
        } else if own.phase == Phase::Stopped {
            own.phase = Phase::Copied;
            for from in own.copies.values() {
                let content = self.disks.get(from).copied().unwrap_or_default();
                self.disks.insert(own.to.clone(), content);
            }
        }
        write(sim, MOVE, own.entries());
    }
}

#[test]
fn every_task_reads_the_last_write() {
    let mut moved = 0;
    for seed in 0..300 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut site = Site {
            sim: Simulation::new(3),
            service: "db".into(),
            disks: BTreeMap::new(),
            last_write: 0,
        };
        site.sim.service("db", 1, |spec| {
            keeper("data")(spec);
            start_first(spec);
        });
        for step in 0..40 {
            site.play(&mut random, step);
            for _ in 0..random.random_range(0..6) {
                site.sim.settle();
                site.sim.step_agents();
                site.work();
            }
        }
        for node in ["n1", "n2", "n3"] {
            site.sim.set_node_state(node, State::Ready);
            site.sim.set_availability(node, Availability::Active);
        }
        site.sim
            .update_service(&site.service, |spec| set_replicas(spec, 1));
        site.sim.run();
        site.work();
        assert_eq!(site.sim.running(&site.service).len(), 1);
        moved += usize::from(site.disks.values().filter(|disk| **disk > 0).count() > 1);
    }
    assert!(moved >= 10, "{moved}");
}
