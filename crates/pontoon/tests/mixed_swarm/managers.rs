//! Managers of both engines in one group; CA rotation reaches workers of both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use lab::Host;

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    TIMEOUT, create_service, hosts, swarm, swarm_join_as, wait_for_service,
};
use crate::common::swarm::replicas;
use crate::common::{Shell as _, binary, eventually_eq, swarm_init, swarm_join, wait_until};

/// The managers of a swarm with their states, as one of them lists them.
fn managers(manager: &Host) -> BTreeMap<String, String> {
    let list = manager.sh("docker node ls --format '{{.Hostname}} {{.ManagerStatus}}'");
    let managers = list.stdout.lines().filter_map(|line| line.split_once(' '));
    managers
        .filter(|(_, state)| !state.is_empty())
        .map(|(name, state)| (name.to_owned(), state.to_owned()))
        .collect()
}

/// Everything that a manager lists.
fn objects(manager: &Host) -> String {
    let list = |line: &str| manager.ok(&format!("all=$(docker {line}) && echo \"$all\" | sort"));
    [
        list("service ls --format '{{.ID}} {{.Name}} {{.Image}}'"),
        list("node ls --format '{{.ID}} {{.Hostname}} {{.Availability}}'"),
        list("network ls -f scope=swarm --format '{{.ID}} {{.Name}}'"),
        list("config ls --format '{{.ID}} {{.Name}}'"),
        list("service ps web --format '{{.ID}} {{.Name}} {{.Node}} {{.DesiredState}}'"),
    ]
    .join("\n")
}

/// Makes `new` a manager in place of `old`. Works by way of `by`, which stays a manager.
fn replace(by: &Host, old: &Host, new: &Host) {
    let tried = |line: &str| {
        // There may be no leader for a moment.
        wait_until(2 * TIMEOUT, line, || by.sh(line).status == 0);
    };
    tried(&format!("docker node promote {}", new.name));
    wait_until(2 * TIMEOUT, "the promoted node is a manager", || {
        managers(by)
            .get(&new.name)
            .is_some_and(|s| s != "Unreachable")
            && new.sh("docker node ls").status == 0
    });
    tried(&format!("docker node demote {}", old.name));
    wait_until(2 * TIMEOUT, "the demoted node is a worker", || {
        let managers = managers(new);
        managers.len() == 3
            && !managers.contains_key(&old.name)
            && old.sh("docker node ls").status != 0
    });
}

/// Waits until every node has a session with one of these managers.
///
/// A demoted dockerd goes on calling its own manager, with pauses that double up to eight seconds.
/// If the next manager is demoted before it has found another, it stays away for so long that the
/// leader takes it for down and replaces its tasks.
fn wait_for_sessions(nodes: &[Host], managers: &[&Host]) {
    let is_manager = |node: &&Host| managers.iter().any(|m| m.name == node.name);
    let connections = "ss -Htn state established dport = :2377";
    wait_until(2 * TIMEOUT, "every node has a session", || {
        let connected = nodes.iter().filter(|node| !is_manager(node)).all(|worker| {
            let open = worker.ok(connections);
            let is_open = |m: &&Host| open.contains(&format!("{}:2377", m.addr));
            managers.iter().any(is_open)
        });
        let states = managers[0].sh("docker node ls --format '{{.Status}}'");
        connected && states.stdout == "Ready\n".repeat(nodes.len())
    });
}

/// A swarm goes from Docker's managers to Pontoon's and back, one by one. Nothing notices: containers reach each other all the
/// time, no task is replaced, and a client goes on changing services.
#[lab::test(long)]
fn managers_are_replaced_one_by_one_and_back() {
    let (lab, nodes) = hosts([Docker, Docker, Docker, Pontoon, Pontoon, Pontoon]);
    let [d1, d2, d3, p1, p2, p3] = &nodes;
    swarm_init(d1);
    // A demoted dockerd takes up to 8 s to stop its manager, and may then pause for 8 s before it
    // opens a session. Three heartbeats have to cover that.
    d1.ok("docker swarm update --dispatcher-heartbeat 10s");
    for manager in [d2, d3] {
        let joined = swarm_join_as("manager", manager, d1);
        assert_eq!(joined.status, 0, "{}", joined.stderr);
    }
    [p1, p2, p3]
        .iter()
        .for_each(|worker| swarm_join(worker, d1));
    d1.ok("docker network create -d overlay --attachable net");
    create_service(d1, "web", "--mode global --network net", "sleep 1d");
    create_service(d1, "churn", "--replicas 1", "sleep 1d");
    eventually_eq(4 * TIMEOUT, "6/6".to_owned(), || replicas(d1, "web"));
    run(p1, "from", "--network net");
    run(d1, "to", "--network net");
    wait_until(TIMEOUT, "the containers reach each other", || {
        p1.sh("docker exec from ping -c1 -W1 to").status == 0
    });
    let tasks = |manager: &Host| manager.ok("docker service ps web -q --no-trunc | sort");
    let before = tasks(d1);
    let ping = Background::start_for(600, p1, "docker exec from ping -w 600 -i 0.2 to");
    let (over, changes) = (AtomicBool::new(false), AtomicU32::new(0));

    std::thread::scope(|scope| {
        // A client that goes on changing a service, by way of every manager in turn.
        scope.spawn(|| {
            for (round, host) in (1..).zip(nodes.iter().cycle()) {
                if over.load(Ordering::Relaxed) {
                    return;
                }
                let label = format!("docker service update -d --label-add round={round} churn");
                if host.sh(&label).status == 0 {
                    changes.fetch_add(1, Ordering::Relaxed);
                }
                std::thread::sleep(std::time::Duration::from_millis(200));
            }
        });
        let stop = scopeguard(&over);
        let mut all = vec![d1, d2, d3];
        for (by, old, new) in [
            (d2, d1, p1),
            (p1, d2, p2),
            (p2, d3, p3),
            (p2, p1, d1),
            (d1, p2, d2),
            (d2, p3, d3),
        ] {
            replace(by, old, new);
            all.retain(|manager| manager.name != old.name);
            all.push(new);
            wait_for_sessions(&nodes, &all);
            let names: BTreeSet<_> = all.iter().map(|manager| manager.name.clone()).collect();
            assert_eq!(managers(by).into_keys().collect::<BTreeSet<_>>(), names);
            for manager in &all[1..] {
                assert_eq!(objects(manager), objects(all[0]), "after {}", new.name);
            }
        }
        drop(stop);
    });
    println!("{changes:?} changes were accepted meanwhile");
    assert!(changes.into_inner() > 20);
    let history = d1.ok("docker service ps web --no-trunc");
    assert_eq!(tasks(d1), before, "a task was replaced:\n{history}");
    let lines = ping.output();
    let sequence = lines.lines().filter_map(|line| {
        let (_, rest) = line.split_once("seq=")?;
        rest.split(' ').next()?.parse::<usize>().ok()
    });
    let sequence: Vec<_> = sequence.collect();
    let expected: Vec<_> = (0..sequence.len()).collect();
    assert_eq!(sequence, expected, "packets were lost");
    drop(ping);
    drop(lab);
}

/// Sets the flag when it is dropped, also after a failed check: a thread waits for it.
fn scopeguard(flag: &AtomicBool) -> impl Drop {
    struct Guard<'a>(&'a AtomicBool);
    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    Guard(flag)
}

#[lab::test(full)]
fn ca_rotation_reaches_workers_of_both_engines() {
    let (lab, nodes) = swarm([Pontoon, Docker, Pontoon]);
    let [manager, docker, pontoon] = &nodes;
    create_service(manager, "s", "--mode global", "sleep 1d");
    wait_for_service(manager, "s", "3/3");
    let old = manager.ok("docker swarm ca");
    let token = manager.ok("docker swarm join-token -q worker");
    manager.ok("timeout 35 docker swarm ca --rotate --quiet");
    let new = manager.ok("docker swarm ca");
    assert_ne!(new, old);
    assert_ne!(manager.ok("docker swarm join-token -q worker"), token);
    for host in &nodes {
        let root = host.dir().join("data/swarm/certificates/swarm-root-ca.crt");
        eventually_eq(TIMEOUT, new.clone(), || {
            std::fs::read_to_string(&root).unwrap().trim().to_owned()
        });
    }
    let states = "docker node ls --format '{{.Hostname}} {{.Status}} {{.TLSStatus}}' | sort";
    eventually_eq(
        TIMEOUT,
        "h1 Ready Ready\nh2 Ready Ready\nh3 Ready Ready".to_owned(),
        || manager.ok(states),
    );
    // The new root works for a restarted daemon's connection, and for a node that joins.
    docker.restart_daemon().unwrap();
    let left = pontoon.ok("docker info -f '{{.Swarm.NodeID}}'");
    pontoon.ok("docker swarm leave");
    manager.ok(&format!("docker node rm --force {left}"));
    swarm_join(pontoon, manager);
    create_service(manager, "t", "--mode global", "sleep 1d");
    wait_for_service(manager, "t", "3/3");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_docker_manager_that_cannot_win_grants_a_pre_vote() {
    let (mut lab, [leader, behind, next]) = hosts([Pontoon, Docker, Pontoon]);
    swarm_init(&leader);
    for manager in [&next, &behind] {
        let joined = swarm_join_as("manager", manager, &leader);
        assert_eq!(joined.status, 0, "{}", joined.stderr);
        wait_until(TIMEOUT, "the manager has caught up", || {
            manager.sh("docker node ls").status == 0
        });
    }
    leader.ok(&format!("ip route add blackhole {}", behind.addr));
    leader.ok("echo x | docker config create missed -");
    lab.network().partition(&[&leader.name]).unwrap();
    // Docker's manager times out first in half of the rounds, and each takes 10 to 20 s.
    wait_until(300, "Pontoon's other manager leads", || {
        next.sh("timeout 5 docker config inspect missed").status == 0
    });
    assert_eq!(managers(&next)[&next.name], "Leader");
}

#[lab::test(full)]
fn records_pass_through_a_docker_manager() {
    let (_lab, [first, docker]) = hosts([Pontoon, Docker]);
    let tried =
        |host: &Host, line: &str| wait_until(4 * TIMEOUT, line, || host.sh(line).status == 0);
    let listing = format!("{} swarm volumes", binary().display());
    swarm_init(&first);
    assert_eq!(swarm_join_as("manager", &docker, &first).status, 0);
    tried(&docker, "docker node ls");
    // The leader stores the first record together with its kind.
    create_service(&first, "db", "--mount src=data,dst=/data", "sleep 1d");
    wait_for_service(&first, "db", "1/1");
    first.ok("docker service scale -d db=0 && docker node demote h1");
    tried(&first, "docker node ls 2>&1 | grep 'not a swarm manager'");
    tried(&docker, "docker node promote h1");
    tried(&first, &format!("{listing} | grep 'data .* db.1'"));
    assert_eq!(managers(&first)["h2"], "Leader");
    // The search for a service's data writes and deletes an entry by way of Docker's leader.
    first.ok("docker run --rm -v found:/data busybox touch /data/rows");
    create_service(
        &first,
        "new",
        "--replicas 0 --mount src=found,dst=/data",
        "sleep 1d",
    );
    first.ok("docker volume rm found");
    let said = first.ok("docker service update -d --force new 2>&1");
    assert!(said.contains("new stays on the node"), "{said}");
}
