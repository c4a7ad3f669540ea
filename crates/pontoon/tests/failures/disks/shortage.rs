//! A shortage harms no container that could do without, and ends with its cause.

use std::collections::BTreeSet;

use lab::Host;

use super::NOT_DOCKER;
use crate::common::background::Background;
use crate::common::container::{address, inspect, pid, run};
use crate::common::registry::{Options, Registry};
use crate::common::small_server::{Shortage, can_limit_memory, small_servers, with_roots};
use crate::common::swarm::{
    CREATE_SERVICE, create_overlay, swarm_init, swarm_join, task_on, wait_for_replicas,
};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn names_follow_tasks_while_a_disk_is_stalled() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(2);
    let [h1, h2] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    create_overlay(&h1);
    for (name, host) in [("far", "h1"), ("near", "h2")] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --network att --constraint node.hostname=={host} busybox sleep 1d"
        ));
    }
    for name in ["far", "near"] {
        wait_for_replicas(60, &h1, name, "1/1");
    }
    run(&h2, "client", "--network att");
    let client = pid(&h2, "client");
    let tasks = |name: &str| {
        let dig =
            format!("nsenter -n -t {client} dig +short +time=2 +tries=1 @127.0.0.11 tasks.{name}");
        BTreeSet::from_iter(
            h2.sh(&dig)
                .stdout
                .lines()
                .filter(|line| !line.starts_with(';'))
                .map(str::to_owned),
        )
    };
    let running = |host: &Host, name| BTreeSet::from([address(host, &task_on(host, name), "att")]);
    eventually_eq(60, running(&h1, "far"), || tasks("far"));
    eventually_eq(60, running(&h2, "near"), || tasks("near"));
    let near = pid(&h2, &task_on(&h2, "near"));

    let stall = Shortage::StalledDisk.begin(&h2);
    h2.ok(&format!("kill -9 {near}"));
    eventually_eq(30, BTreeSet::new(), || tasks("near"));
    h1.ok("docker service update --force far");
    eventually_eq(30, running(&h1, "far"), || tasks("far"));
    let doctor = h2.sh(&with_roots(
        &h2,
        &format!("{} doctor -- --data-root $DATA", binary().display()),
    ));
    assert!(doctor.stdout.contains("its disk is stalled"), "{doctor:?}");
    drop(stall);
    eventually_eq(60, 1, || tasks("near").len());
    lab.assert_clean();
}

#[lab::test(quick)]
fn a_full_run_fails_no_job_and_no_health_check() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(1);
    let [h1] = lab.hosts();
    let job = "busybox sh -c 'trap \"exit 0\" USR1; echo ready; while :; do sleep 0.1; done'";
    h1.ok(&format!(
        "docker run -d --name older --restart on-failure {job}"
    ));
    h1.restart_daemon().unwrap();
    h1.ok(&format!(
        "docker run -d --name newer --restart on-failure {job}"
    ));
    run(
        &h1,
        "web",
        "--health-cmd true --health-interval 200ms --health-retries 1",
    );
    let health = || {
        inspect(
            &h1,
            "web",
            "{{.State.Health.Status}} {{range .State.Health.Log}}{{.ExitCode}} {{end}}",
        )
    };
    wait_until(60, "the check passes", || health().starts_with("healthy"));

    let full = Shortage::FullRun.begin(&h1);
    // A job or a check that ends makes room.
    let refill = || h1.ok(&with_roots(&h1, "! cat /dev/zero >>$RUN/ballast"));
    eventually_eq(60, "healthy -1 -1 -1 -1 -1".to_owned(), || {
        refill();
        health()
    });
    for name in ["older", "newer"] {
        refill();
        wait_until(60, "the job is ready", || {
            h1.ok(&format!("docker logs {name}")) == "ready"
        });
        h1.ok(&format!("docker kill -s USR1 {name}"));
        eventually_eq(60, "exited 0 0".to_owned(), || {
            inspect(
                &h1,
                name,
                "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}",
            )
        });
    }
    drop(full);
    eventually_eq(60, "healthy 0 0 0 0 0".to_owned(), health);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_swarm_recovers_from_a_lack_of_pids() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(2);
    let [h1, h2] = lab.hosts();
    swarm_init(&h1);
    create_overlay(&h1);
    h1.ok("docker swarm update --snapshot-interval 3");
    run(&h1, "client", "--network att");
    let token = h1.ok("docker swarm join-token -q worker");
    // Idle threads end after ten seconds.
    std::thread::sleep(std::time::Duration::from_secs(11));

    let shortages = [&h1, &h2].map(|host| Shortage::NoPids.begin(host));
    h1.sh("for n in $(seq 10); do echo $n | timeout 5 docker config create c$n -; done");
    h1.sh("timeout 5 docker commit client");
    h2.sh(&format!(
        "timeout 5 docker swarm join --token {token} {}",
        h1.addr
    ));
    drop(shortages);

    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network att -p 8080:80 --constraint node.role==worker busybox httpd -f -h /etc"
    ));
    wait_for_replicas(60, &h1, "web", "1/1");
    wait_until(60, "the task answers by its name and its port", || {
        let by_name = "docker exec client timeout 2 wget -qO- web/hostname";
        let by_port = format!("curl -fsm 2 {}:8080/hostname", h2.addr);
        h1.sh(&format!("{by_name} && {by_port}")).status == 0
    });
    lab.assert_clean_except(|line| !line.contains("panicked"));
}

#[lab::test(full)]
fn a_lack_of_descriptors_or_memory_changes_no_result_and_no_name() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(1);
    let [h1] = lab.hosts();
    h1.ok("docker network create app");
    run(&h1, "client", "--network app");
    let resolvers = || h1.ok("pgrep -x --ns $$ --nslist net pontoon-dns");
    let before = resolvers();
    let mut shortages = vec![("first", Shortage::NoDescriptors)];
    if can_limit_memory() {
        shortages.push(("second", Shortage::NoMemory));
    } else {
        lab::skip_part("a lack of memory needs cgroup v1");
    }
    for (name, shortage) in shortages {
        h1.ok("docker run -d --name job --network app --restart on-failure busybox sh -c 'until [ -e /done ]; do sleep 0.1; done'");
        let job = pid(&h1, "job");
        let ongoing = shortage.begin(&h1);
        h1.ok(&format!("touch /proc/{job}/root/done && sleep 10"));
        drop(ongoing);

        eventually_eq(30, "exited 0 0".to_owned(), || {
            inspect(
                &h1,
                "job",
                "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}",
            )
        });
        h1.ok("docker rm job");
        run(&h1, name, "--network app");
        let lookup = |name: &str| h1.sh(&format!("docker exec client nslookup -type=a {name}."));
        wait_until(30, "the names are right", || {
            lookup(name).status == 0 && lookup("job").status != 0
        });
        assert_eq!(resolvers(), before, "{shortage:?}");
    }
    let log = std::fs::read_to_string(h1.log()).unwrap();
    assert!(!log.contains("resolv.conf has changed"));
    lab.assert_clean_except(|line| !line.contains("panicked"));
}

#[lab::test(full)]
fn a_container_that_has_ended_on_a_covered_disk_is_removed_whole() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(1);
    let [h1] = lab.hosts();
    run(&h1, "job", "");
    let covered = Shortage::CoveredDisk.begin(&h1);
    h1.sh("docker kill job; docker wait job");
    drop(covered);
    wait_until(90, "it is removed", || {
        h1.sh("docker rm -f job").status == 0
    });
    assert_eq!(h1.ok(&with_roots(&h1, "ls $DATA/containers")), "");
    lab.assert_clean_except(|line| disk::is_unwritable(&line));
}

#[lab::test(full)]
fn a_pull_that_does_not_fit_gives_its_room_back() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(2);
    let [h1, h2] = lab.hosts();
    let registry = Registry::start(&h1, 5000, Options::default());
    let image = format!("{}/big", registry.address);
    h1.ok(&format!("docker tag busybox {image}"));
    for number in 0..10 {
        h1.ok(&format!(
            "docker run --name make {image} dd if=/dev/urandom of=/{number} bs=2M count=1 && docker commit make {image} && docker rm make"
        ));
    }
    h1.ok(&format!("docker push {image}"));
    let ok = |line: &str| h2.ok(&with_roots(&h2, line));
    let files = || ok("ls $DATA/layers $DATA/downloads");
    let before = files();
    ok("fallocate -l $(($(df -m --output=avail $DATA | tail -n 1) - 14))m $DATA/ballast");
    let failed = h2.sh(&format!("docker pull {image}"));
    assert!(failed.stdout.contains("Pull complete"), "{failed:?}");
    assert!(disk::is_unwritable(&failed.stderr), "{failed:?}");
    eventually_eq(30, before, files);
    ok("rm $DATA/ballast && sync -f $DATA");
    h2.ok(&format!("docker run --rm {image} true"));
    lab.assert_clean();
}

#[lab::test(full)]
fn ended_checks_and_log_readers_leave_nothing() {
    if skip_on_docker("Docker leaves the children of a check") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    run(
        &h1,
        "slow",
        "--health-cmd 'sleep 777; true' --health-interval 100ms --health-timeout 300ms",
    );
    eventually_eq(60, "5".to_owned(), || {
        inspect(&h1, "slow", "{{len .State.Health.Log}}")
    });
    let processes = h1.ok("docker exec slow ps -o args");
    let sleepers = processes.lines().filter(|line| *line == "sleep 777");
    assert!(sleepers.count() <= 1, "{processes}");
    h1.ok("docker rm -f slow");

    h1.ok(&format!(
        "{CREATE_SERVICE} --name quiet busybox sh -c 'echo ready; sleep 1d'"
    ));
    wait_for_replicas(60, &h1, "quiet", "1/1");
    let descriptors = format!("/proc/{}/fd", h1.daemon_pid().unwrap());
    let open = || std::fs::read_dir(&descriptors).unwrap().count();
    let before = open();
    for _ in 0..12 {
        let reader = Background::start(&h1, "docker service logs -f quiet");
        wait_until(60, "the line arrives", || reader.output().contains("ready"));
    }
    wait_until(30, "the readers' descriptors are closed", || {
        open() < before + 6
    });
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn build_steps_do_not_inherit_the_daemons_oom_score() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    // Lowering the score would need a capability that the machine may lack.
    h1.ok(&format!(
        "echo 200 >/proc/{}/oom_score_adj",
        h1.daemon_pid().unwrap()
    ));
    h1.ok("printf 'FROM busybox\\nRUN cat /proc/self/oom_score_adj >/score' | docker build -t built -");
    assert_eq!(h1.ok("docker run --rm built cat /score"), "0");
    lab.assert_clean();
}
