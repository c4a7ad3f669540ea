//! Three managers, each with clients, while leaders are killed and cut off. Every client sees one history.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use lab::Host;

use crate::common::random::Random;
use crate::common::swarm::swarm_join_as;
use crate::common::{Shell as _, TestLab, skip_on_docker, swarm_init, wait_until};
use crate::linearizability::{Action, Operation, is_linearizable};

/// Services and networks that the clients create, change and remove. No id has a hyphen: the name of a missing object would
/// otherwise stand for another one whose id begins like it.
const OBJECTS: [(&str, &str); 4] = [
    ("service", "s-1"),
    ("service", "s-2"),
    ("network", "n-1"),
    ("network", "n-2"),
];

/// Answers that say that nothing was changed.
const REFUSED: [&str; 6] = [
    "already exists",
    "not found",
    "no such service",
    "No such network",
    "out of sequence",
    "does not have a leader",
];

/// Runs one operation. Returns `None` if it has certainly had no effect and no answer.
fn run(host: &Host, (kind, name): (&str, &str), action: Action) -> Option<Operation> {
    let line = match action {
        Action::Create(value) if kind == "service" => format!(
            "service create -d --no-resolve-image --replicas 0 --label v={value} --name {name} busybox true"
        ),
        Action::Create(value) => format!("network create -d overlay --label v={value} {name}"),
        Action::Update(value) => format!("service update -d --label-add v={value} {name}"),
        Action::Remove => format!("{kind} rm {name}"),
        Action::Read(_) if kind == "service" => {
            format!("service inspect -f '{{{{.Spec.Labels.v}}}}' {name}")
        }
        Action::Read(_) => format!("network inspect -f '{{{{.Labels.v}}}}' {name}"),
    };
    // A manager that finds no leader for five seconds shows the networks that it knew last. That is no answer that counts.
    let patience = if line.starts_with("network inspect") {
        4
    } else {
        15
    };
    let start = Instant::now();
    let output = host.sh(&format!("timeout {patience} docker {line}"));
    let ended = Some(Instant::now());
    let refused = |text: &&str| output.stderr.contains(*text);
    let (action, end) = match (action, output.status) {
        (Action::Read(_), 0) => (Action::Read(output.stdout.trim().parse().ok()), ended),
        (Action::Read(_), _) if REFUSED[1..4].iter().any(&refused) => (Action::Read(None), ended),
        (Action::Read(_), _) => return None,
        (_, 0) => (action, ended),
        _ if REFUSED.iter().any(refused) => return None,
        _ => (action, None),
    };
    Some(Operation { action, start, end })
}

/// Does one operation after another, by way of one manager. Each writes a value of its own: `first`, and the numbers after it.
fn client(
    host: &Host,
    over: &AtomicBool,
    mut random: Random,
    first: u64,
) -> Vec<(usize, Operation)> {
    let mut history = Vec::new();
    for value in first.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let object = random.below(OBJECTS.len());
        let action = match random.below(10) {
            0..2 => Action::Create(value),
            2..4 if OBJECTS[object].0 == "service" => Action::Update(value),
            4 => Action::Remove,
            _ => Action::Read(None),
        };
        let operation = run(host, OBJECTS[object], action);
        history.extend(operation.map(|operation| (object, operation)));
    }
    history
}

fn leader(hosts: &[Host]) -> Option<Host> {
    let leads = "docker node ls --format '{{.Self}} {{.ManagerStatus}}'";
    let leads = |host: &&Host| host.sh(leads).stdout.contains("true Leader");
    hosts.iter().find(leads).cloned()
}

#[lab::test(full, busy, slow_links)]
fn clients_of_all_managers_see_one_history() {
    if skip_on_docker(
        "dockerd leaves too many calls without an answer to check the history in time",
    ) {
        return;
    }
    let seed = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    println!("seed {seed}");
    let mut lab = TestLab::new(&[3]);
    let hosts: [Host; 3] = lab.hosts();
    swarm_init(&hosts[0]);
    swarm_join_as("manager", &hosts[1], &hosts[0]);
    swarm_join_as("manager", &hosts[2], &hosts[0]);
    let over = AtomicBool::new(false);

    let histories = std::thread::scope(|scope| {
        let clients = (0..).zip(&hosts).map(|(number, host)| {
            let random = Random((seed << 2) + number + 1);
            let over = &over;
            scope.spawn(move || client(host, over, random, number * 1_000_000))
        });
        let clients: Vec<_> = clients.collect();
        let faults = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let pause = || std::thread::sleep(Duration::from_secs(3));
            let find = || {
                let mut found = None;
                wait_until(60, "a manager leads", || {
                    found = leader(&hosts);
                    found.is_some()
                });
                found.unwrap()
            };
            for _ in 0..2 {
                pause();
                let killed = find();
                killed.kill_daemon().unwrap();
                pause();
                killed.start_daemon().unwrap();
            }
            pause();
            let cut = find();
            lab.network().partition(&[&cut.name]).unwrap();
            let others: Vec<_> = hosts
                .iter()
                .filter(|h| h.name != cut.name)
                .cloned()
                .collect();
            let forwarded = others[0].sh("timeout -s KILL 40 docker node ls");
            std::assert_matches!(forwarded.status, 0 | 1, "a call waits for the lost leader");
            wait_until(60, "the others have a new leader", || {
                leader(&others).is_some()
            });
            pause();
            lab.network().heal().unwrap();
            pause();
        }));
        over.store(true, Ordering::Relaxed);
        let histories: Vec<_> = clients.into_iter().map(|c| c.join().unwrap()).collect();
        if let Err(failed) = faults {
            std::panic::resume_unwind(failed);
        }
        histories.concat()
    });

    for (number, (kind, name)) in OBJECTS.iter().enumerate() {
        let mut history: Vec<_> = histories
            .iter()
            .filter(|(object, _)| *object == number)
            .map(|(_, operation)| operation.clone())
            .collect();
        history.sort_by_key(|operation| operation.start);
        let unknown = history.iter().filter(|o| o.end.is_none()).count();
        println!(
            "{kind} {name}: {} operations, {unknown} without an answer",
            history.len()
        );
        assert!(history.len() > 10, "too few operations on {name}");
        if !is_linearizable(&history) {
            for Operation { action, start, end } in &history {
                let seconds = |time: Instant| (time - history[0].start).as_secs_f32();
                println!(
                    "{:.3} to {:.3?}: {action:?}",
                    seconds(*start),
                    end.map(seconds)
                );
            }
            panic!("{kind} {name} has no single history");
        }
    }
}
