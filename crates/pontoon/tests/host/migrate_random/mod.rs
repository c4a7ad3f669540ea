//! Builds hosts at random under a real dockerd, moves them with a fault, changes them, and moves
//! them back with another fault.
//!
//! A seed decides the host, the changes and the faults, but not how far a step gets before its
//! fault. The logs of a failed seed include `steps.log`, with all that was done to the host.

mod fault;
mod files;
mod inventory;
mod layout;
mod moves;
mod user;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use self::layout::Layout;
use self::moves::Move;
use self::user::User;
use crate::common::random::Random;
use crate::server::{Dockerd, Engine, Server};

fn note(server: &Server, line: &str) {
    let path = server.host.dir().join("steps.log");
    let mut log = File::options()
        .create(true)
        .append(true)
        .open(path)
        .unwrap();
    writeln!(log, "{line}").unwrap();
}

/// Returns the outcomes of the seed's moves.
fn move_and_move_back(seed: u64) -> Vec<String> {
    let dockerd = if seed.is_multiple_of(3) {
        Dockerd::Installed
    } else {
        Dockerd::Current
    };
    let uses_containerd = seed % 3 == 2;
    let Some(server) = Server::new(dockerd) else {
        return vec!["skipped".into()];
    };
    // Small seeds would all begin with the same choices.
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut layout = Layout::new(&server, &mut random);
    let mut settings = layout.settings();
    if dockerd == Dockerd::Current {
        settings["features"] = json!({"containerd-snapshotter": uses_containerd});
    }
    server.start_docker(&settings);
    let mut user = User::new(&server, Random(random.0.reverse_bits()));
    user.populate(&mut layout);
    note(
        &server,
        &format!("seed {seed}: {dockerd:?} dockerd, {settings}, {layout:?}"),
    );

    let mut outcomes = Vec::new();
    let there = Move {
        server: &server,
        from: Engine::Docker,
        to: Engine::Pontoon,
        staying: Vec::new(),
        changes_image_ids: uses_containerd,
    };
    if random.one_in(5) {
        let mount = json!({"Type": "volume", "Target": "/anonymous"});
        user.run(
            "one-off",
            "app:1",
            json!({"AutoRemove": true, "Mounts": [mount]}),
        );
        outcomes.push(there.assert_blocked_by(&["one-off"]));
        user.remove("one-off");
    }
    outcomes.push(there.carry_out(&mut random, &layout.disks));

    let staying = user.change();
    let mut back = Move {
        from: Engine::Pontoon,
        to: Engine::Docker,
        staying: staying.clone(),
        ..there
    };
    let blockers: Vec<_> = staying
        .iter()
        .filter_map(|object| object.strip_prefix("container:"))
        .collect();
    if !blockers.is_empty() {
        outcomes.push(back.assert_blocked_by(&blockers));
        if random.one_in(2) {
            blockers.iter().for_each(|name| user.remove(name));
            back.staying
                .retain(|object| !object.starts_with("container:"));
        }
    }
    outcomes.push(back.carry_out(&mut random, &layout.disks));
    user.start_the_rest();

    let was_full = outcomes.iter().any(|outcome| outcome.contains("full disk"));
    server.assert_clean_except(|error| was_full && !error.contains("panicked"));
    outcomes
}

/// Runs `count` seeds, `jobs` of them at a time, and prints a tally of the outcomes.
fn run_seeds(first: u64, count: u64, jobs: u64) {
    let next = AtomicU64::new(first);
    let tally = Mutex::new(BTreeMap::<String, u32>::new());
    let failed = Mutex::new(Vec::new());
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= first + count {
            return;
        }
        let thread = std::thread::Builder::new().name(format!("migrate_random::seed_{seed}"));
        let result = thread
            .spawn(move || move_and_move_back(seed))
            .unwrap()
            .join();
        let outcomes = result.unwrap_or_else(|_| {
            failed
                .lock()
                .unwrap()
                .push(format!("make test-all PARTS=migrate FIRST={seed} SEEDS=1"));
            vec!["failed".into()]
        });
        println!("seed {seed}: {}", outcomes.join("; "));
        for outcome in outcomes {
            *tally.lock().unwrap().entry(outcome).or_default() += 1;
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
    for (outcome, times) in tally.into_inner().unwrap() {
        println!("{times:4} {outcome}");
    }
    let failed = failed.into_inner().unwrap().join("\n");
    assert!(failed.is_empty(), "repeat the failed seeds with:\n{failed}");
}

// These three seeds have Docker's root on a second disk, and a fault in each direction.

#[lab::test(full, busy)]
fn installed_dockerd() {
    run_seeds(858, 1, 1);
}

#[lab::test(full, busy)]
fn a_link_survives_a_kill_before_its_target_has_moved() {
    run_seeds(34, 1, 1);
}

#[lab::test(full, busy)]
fn current_dockerd_with_overlay2() {
    run_seeds(415, 1, 1);
}

#[lab::test(full, busy)]
fn current_dockerd_with_containerds_store() {
    run_seeds(815, 1, 1);
}

#[test]
#[ignore = "make test-all PARTS=migrate runs it"]
fn many_seeds() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    run_seeds(number("FIRST", 1), number("SEEDS", 50), number("JOBS", 4));
}
