//! Swarms with several managers.

use crate::common::container::{address, inspect, run};
use crate::common::swarm::{CREATE_SERVICE, node_id, swarm_join_as, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, is_docker, skip_on_docker, skip_part_on_docker,
    swarm_init, wait_until,
};

/// Returns the managers' states in one line, or the error of `docker node ls` during an election.
fn manager_states(host: &lab::Host) -> String {
    let mut states: Vec<_> = host
        .sh("docker node ls --format '{{.ManagerStatus}}' 2>&1")
        .stdout
        .lines()
        .filter(|state| !state.is_empty())
        .map(str::to_owned)
        .collect();
    states.sort();
    states.join(" ")
}

#[lab::test(quick, slow_links)]
fn managers_share_the_work_and_survive_their_leader() {
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &h3, &h1);
    for host in [&h1, &h2, &h3] {
        eventually_eq(10, "Leader Reachable Reachable".to_owned(), || {
            manager_states(host)
        });
    }

    // Every manager takes every command, and sees at once what another one has done.
    h2.ok("docker network create -d overlay net");
    h3.ok(&format!(
        "{CREATE_SERVICE} --name web --network net --replicas 3 busybox sleep 1d"
    ));
    assert_eq!(h2.ok("docker service ls --format '{{.Name}}'"), "web");
    wait_for_replicas(30, &h2, "web", "3/3");
    h2.ok("docker service scale -d web=4");
    assert_eq!(
        h1.ok("docker service inspect -f '{{.Spec.Mode.Replicated.Replicas}}' web"),
        "4"
    );

    h1.kill_daemon().unwrap();
    // Docker's managers need up to 24 s for an election.
    let seconds = if is_docker() { 40 } else { 5 };
    wait_until(seconds, "another manager leads", || {
        h2.sh("docker service scale -d web=2").status == 0
    });
    eventually_eq(20, "Leader Reachable Unreachable".to_owned(), || {
        manager_states(&h3)
    });
    h1.start_daemon().unwrap();
    eventually_eq(30, "Leader Reachable Reachable".to_owned(), || {
        manager_states(&h1)
    });
    wait_for_replicas(30, &h1, "web", "2/2");
}

/// A dying process closes its sockets one by one, so the first probe of its port may not be refused.
#[lab::test(full, slow_links)]
fn the_only_manager_that_can_win_learns_late_that_the_leader_has_died() {
    if skip_on_docker("Docker's managers wait for Raft's election timeout") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [leader, behind, late] = lab.hosts();
    swarm_init(&leader);
    swarm_join_as("manager", &behind, &leader);
    swarm_join_as("manager", &late, &leader);
    for host in [&behind, &late] {
        eventually_eq(10, "Leader Reachable Reachable".to_owned(), || {
            manager_states(host)
        });
    }
    let has_noticed = |host: &lab::Host| {
        let log = std::fs::read_to_string(host.log()).unwrap();
        log.contains("the leader has stopped")
    };

    // `behind` misses the last entry.
    leader.ok("nft 'add table ip t; add chain ip t out { type filter hook output priority 0; }'");
    leader.ok(&format!(
        "nft add rule ip t out ip daddr {} tcp dport 2377 drop",
        behind.addr
    ));
    leader.ok("echo x | docker config create missed -");
    // The probes of `late` fail without a refusal.
    leader.ok("echo 0 >/proc/sys/net/ipv4/icmp_ratelimit");
    leader.ok("nft 'add chain ip t in { type filter hook input priority 0; }'");
    leader.ok(&format!(
        "nft add rule ip t in ip saddr {} tcp dport 2377 tcp flags == syn reject with icmp type host-unreachable",
        late.addr
    ));
    leader.kill_daemon().unwrap();
    wait_until(10, "one manager starts elections", || has_noticed(&behind));
    // Wait until `behind` has campaigned, which makes `late` forget the leader.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(!has_noticed(&late));

    leader.ok("nft flush chain ip t in");
    wait_until(20, "the other one notices too", || has_noticed(&late));
    eventually_eq(20, "missed".to_owned(), || {
        let configs = behind.sh("docker config ls --format '{{.Name}}'");
        configs.stdout.trim().to_owned()
    });
}

#[lab::test(full, slow_links)]
fn a_far_manager_keeps_up_with_a_busy_leader() {
    let mut lab = TestLab::new(&[3]);
    let [h1, h2, far] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &far, &h1);
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --replicas 0 busybox true"
    ));
    lab.network().slow_down(&far.name, 75, 1.0).unwrap();

    // The near managers are a quorum. With one message per round trip, these commits would take a
    // minute to reach the far one.
    h1.ok(&format!(
        r#"for n in $(seq 200); do curl -fsS --unix-socket {} -H 'Content-Type: application/json' \
           -d '{{"Name": "c'$n'", "Data": "eA=="}}' http://localhost/configs/create || exit; done"#,
        h1.socket().display()
    ));
    far.ok("docker service update -d --label-add from=far web");
    assert_eq!(far.ok("docker config ls -q").lines().count(), 200);
    assert_eq!(
        h2.ok("docker service inspect -f '{{.Spec.Labels.from}}' web"),
        "far"
    );
    lab.assert_clean();
}

#[lab::test(full, slow_links)]
fn nodes_are_promoted_and_demoted() {
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("worker", &h2, &h1);
    swarm_join_as("worker", &h3, &h1);
    h1.ok(&format!(
        "docker node promote {} {}",
        node_id(&h2),
        node_id(&h3)
    ));
    wait_until(20, "the promoted nodes are managers", || {
        h2.sh("docker node ls").status == 0 && h3.sh("docker node ls").status == 0
    });
    eventually_eq(10, "Leader Reachable Reachable".to_owned(), || {
        manager_states(&h2)
    });
    // The leader demotes itself: another one takes over.
    h1.ok(&format!("docker node demote {}", node_id(&h1)));
    wait_until(20, "the demoted node is a worker", || {
        h1.sh("docker node ls").status != 0
    });
    eventually_eq(20, "Leader Reachable".to_owned(), || manager_states(&h2));
    h2.ok(&format!("docker node demote {}", node_id(&h3)));
    eventually_eq(20, "Leader".to_owned(), || manager_states(&h2));
    let last = h2.sh(&format!("docker node demote {}", node_id(&h2)));
    let refusal = if is_docker() {
        "FailedPrecondition"
    } else {
        "attempting to demote the last manager of the swarm"
    };
    assert!(last.stderr.contains(refusal), "{}", last.stderr);
}

/// The other managers are lost for good: the last one goes on alone, and its tasks keep running.
#[lab::test(full, slow_links)]
fn last_manager_forces_a_new_cluster() {
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &h3, &h1);
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global busybox sleep 1d"
    ));
    wait_for_replicas(30, &h1, "web", "3/3");
    let task = task_on(&h3, "web");
    h1.ok("docker swarm update --max-snapshots 2");
    if !is_docker() {
        let refused = h3.sh("docker swarm init --force-new-cluster --cert-expiry 1m");
        assert_ne!(refused.status, 0, "{refused:?}");
        eventually_eq(10, "Leader Reachable Reachable".to_owned(), || {
            manager_states(&h3)
        });
    }
    let settings = || {
        h3.ok("docker info -f '{{with .Swarm.Cluster.Spec}}{{.Raft.KeepOldSnapshots}} {{.Orchestration.TaskHistoryRetentionLimit}}{{end}}'")
    };
    eventually_eq(10, "2 5".to_owned(), settings);
    h1.power_off().unwrap();
    h2.power_off().unwrap();
    let stuck = h3.sh("docker service ls");
    let has_docker_timed_out = is_docker() && stuck.stderr.contains("DeadlineExceeded");
    assert!(
        has_docker_timed_out || stuck.stderr.contains("The swarm does not have a leader"),
        "{}",
        stuck.stderr
    );

    h3.ok(&format!(
        "docker swarm init --force-new-cluster --advertise-addr {} --task-history-limit 9",
        h3.addr
    ));
    eventually_eq(10, "Leader".to_owned(), || manager_states(&h3));
    assert_eq!(h3.ok("docker service ls --format '{{.Name}}'"), "web");
    assert_eq!(settings(), "2 9");
    // Docker 20.10 stops the node's tasks.
    if !skip_part_on_docker() {
        assert_eq!(task_on(&h3, "web"), task);
    }
}

#[lab::test(full)]
fn a_manager_follows_a_leader_that_has_joined_while_it_was_down() {
    let lab = TestLab::new(&[4]);
    let [h1, h2, h3, h4] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &h3, &h1);
    eventually_eq(30, "Leader Reachable Reachable".to_owned(), || {
        manager_states(&h3)
    });
    h3.stop_daemon().unwrap();
    swarm_join_as("manager", &h4, &h1);
    let leads = |host: &lab::Host| {
        let answer = host.sh("docker node inspect -f '{{.ManagerStatus.Leader}}' self");
        answer.stdout.trim() == "true"
    };
    // A leader hands over to the lowest Raft id, so two managers could take turns for ever.
    wait_until(60, "h1 is no manager", || {
        h4.sh("docker node demote h1");
        manager_states(&h4) == "Leader Reachable Unreachable"
    });
    wait_until(120, "the new manager leads", || {
        if leads(&h2) {
            h2.restart_daemon().unwrap();
        }
        leads(&h4)
    });
    h3.start_daemon().unwrap();
    eventually_eq(30, "Leader Reachable Reachable".to_owned(), || {
        manager_states(&h3)
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn tasks_that_a_nodes_swarm_files_do_not_know_are_stopped() {
    if skip_on_docker("Docker's tasks end with its daemon") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let while_stopped = |host: &lab::Host, line: &str| {
        host.stop_daemon().unwrap();
        host.ok(&format!("cd {}/data && {line}", host.dir().display()));
        host.start_daemon().unwrap();
    };
    let create = |name: &str| {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --mode global busybox sleep 999"
        ));
        wait_for_replicas(60, &h1, name, "2/2");
        [&h1, &h2].map(|host| task_on(host, name))
    };
    let state = |host: &lab::Host, id: &str| inspect(host, id, "{{.State.Status}}");
    let [kept, of_former_node] = create("old");
    while_stopped(&h1, "cp -a swarm backup");
    let [newer, _] = create("new");

    run(&h1, "users", "--label com.docker.swarm.task.id=/users");
    while_stopped(&h1, "rm -r swarm && mv backup swarm");
    eventually_eq(30, "exited".to_owned(), || state(&h1, &newer));
    assert_eq!(state(&h1, &kept), "running");
    assert_eq!(state(&h1, "users"), "running");
    h1.ok("docker rm -f users");

    // The managers still know these tasks.
    while_stopped(&h2, "rm swarm/worker/tasks.db");
    create("later");
    assert_eq!(state(&h2, &of_former_node), "running");

    let former = node_id(&h2);
    while_stopped(&h2, "rm -r swarm");
    swarm_join_as("worker", &h2, &h1);
    eventually_eq(30, "exited".to_owned(), || state(&h2, &of_former_node));
    wait_until(
        60,
        "doctor names the former node, whose address answers",
        || {
            let said = h1.sh(&format!("{} doctor", binary().display())).stdout;
            said.contains(&format!("({former}) is down"))
        },
    );
    h1.ok(&format!("docker node rm --force {former}"));
    wait_for_replicas(60, &h1, "old", "2/2");
    lab.assert_clean();
}

#[lab::test(full, slow_links)]
fn a_restored_manager_leaves_running_containers_their_addresses() {
    if skip_on_docker("Docker's managers give these addresses out again") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable app");
    let data = h1.dir().join("data").display().to_string();
    let while_stopped = |line: &str| {
        h1.stop_daemon().unwrap();
        h1.ok(&format!("cd {data} && {line}"));
        h1.start_daemon().unwrap();
    };
    while_stopped("cp -a swarm backup");
    let names = ["c1", "c2", "c3"];
    let later = names.map(|name| {
        run(&h2, name, "--network app");
        address(&h2, name, "app")
    });
    while_stopped("rm -r swarm && mv backup swarm");
    // This does not wait for the worker to connect.
    run(&h1, "new", "--network app");
    assert!(!later.contains(&address(&h1, "new", "app")), "{later:?}");
    for address in &later {
        let taken = h1.sh(&format!(
            "docker run --rm --network app --ip {address} busybox true"
        ));
        assert!(
            taken.stderr.contains("already in use"),
            "{address}: {}",
            taken.stderr
        );
    }
    h2.ok("docker rm -f c1");
    wait_until(10, "the address is free again", || {
        h1.sh(&format!(
            "docker run --rm --network app --ip {} busybox true",
            later[0]
        ))
        .status
            == 0
    });
    lab.assert_clean();
}
