//! Hosts lose power, alone or all at once.

use std::collections::BTreeSet;

use crate::common::container::{address, can_ping, inspect, pid, resolve, run};
use crate::common::swarm::{
    create_overlay, node_states, overlay_pair, remove_network, wait_for_replicas,
};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn swarm_recovers_when_all_hosts_lose_power() {
    if skip_on_docker("the recovery times are Pontoon's") {
        return;
    }
    let (lab, h1, h2) = overlay_pair();
    run(
        &h2,
        "always",
        "--network att --ip 10.99.7.77 --restart always",
    );
    h1.ok("docker service create --no-resolve-image --detach --name svc --network att -p 8080:80 --replicas 4 busybox httpd -f -h /etc");
    let ready = || {
        h1.ok("docker service ls --format '{{.Replicas}}'") == "4/4"
            && resolve(&h1, "c1", "tasks.svc").len() == 4
    };
    wait_until(20, "all tasks run and resolve", ready);
    for host in [&h1, &h2] {
        // The host's cgroup has the first path with cgroup v2, and the second with v1.
        let cgroups =
            ["", "/pids"].map(|hierarchy| format!("/sys/fs/cgroup{hierarchy}{}", host.cgroup()));
        let has_cgroup = || cgroups.iter().any(|path| std::fs::exists(path).unwrap());
        assert!(has_cgroup());
        host.power_off().unwrap();
        assert!(!has_cgroup());
    }
    std::thread::scope(|scope| {
        for host in [&h1, &h2] {
            scope.spawn(|| host.restart_daemon().unwrap());
        }
    });
    h1.ok("docker start c1");
    let running = || -> BTreeSet<String> {
        let tasks = [&h1, &h2].map(|host| {
            let tasks = host.ok("docker ps -q -f name=svc");
            let addresses = tasks.lines().map(|task| address(host, task, "att"));
            addresses.collect::<Vec<_>>()
        });
        tasks.concat().into_iter().collect()
    };
    let took = wait_until(20, "the service's name means its running tasks", || {
        let running = running();
        running.len() == 4 && resolve(&h1, "c1", "tasks.svc") == running
    });
    println!("names are correct after {took:?}");
    let vip = resolve(&h1, "c1", "svc").pop_first().unwrap();
    let p1 = pid(&h1, "c1");
    let curl = "curl -s --connect-timeout 1 -m 10 -o /dev/null";
    let from_c1 = |to: &str| format!("nsenter -t {p1} -n {curl} http://{to}/passwd");
    let published = format!("{curl} http://{}:8080/passwd", h2.addr);
    // A task has its name before its server listens, and h2 may learn of it later than h1.
    wait_until(10, "all tasks and the published port answer", || {
        running()
            .iter()
            .all(|task| h1.sh(&from_c1(task)).status == 0)
            && h1.sh(&published).status == 0
    });
    for _ in 0..20 {
        h1.ok(&from_c1(&vip));
        h1.ok(&published);
    }
    wait_until(20, "the container with a restart policy runs again", || {
        inspect(&h2, "always", "{{.State.Running}}") == "true"
    });
    assert_eq!(address(&h2, "always", "att"), "10.99.7.77");
    // c2 has no restart policy and stays stopped.
    h1.ok("docker service rm svc && docker rm -f c1");
    h2.ok("docker rm -f always");
    remove_network(10, &h1, "att");
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_of_a_lost_host_are_removed_from_dns_and_replaced() {
    let lab = TestLab::swarm(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    create_overlay(&h1);
    run(&h1, "c1", "--network att");
    run(&h3, "c3", "--network att --network-alias web");
    h1.ok("docker service create --no-resolve-image --detach --name svc --network att --replicas 3 busybox sleep infinity");
    wait_for_replicas(20, &h1, "svc", "3/3");
    wait_until(5, "names resolve", || {
        can_ping(&h1, "c1", "c3") && resolve(&h1, "c1", "tasks.svc").len() == 3
    });
    h3.power_off().unwrap();
    wait_until(40, "names of the lost host's containers are gone", || {
        ["c3", "web"]
            .iter()
            .all(|name| resolve(&h1, "c1", name).is_empty())
    });
    let down = || {
        h1.ok("docker node ls --format '{{.Status}}' | sort")
            .replace('\n', " ")
    };
    eventually_eq(40, "Down Ready Ready".to_string(), down);
    wait_until(20, "its task runs on another host", || {
        h2.ok("docker ps -q -f name=svc | wc -l") + &h1.ok("docker ps -q -f name=svc | wc -l")
            == "21"
    });
    eventually_eq(10, 3, || resolve(&h1, "c1", "tasks.svc").len());
    // The host comes back; its standalone container is stopped.
    h3.restart_daemon().unwrap();
    eventually_eq(20, "Ready Ready Ready".to_string(), || node_states(&h1));
    assert_eq!(inspect(&h3, "c3", "{{.State.Running}}"), "false");
    h3.ok("docker start c3");
    wait_until(10, "its container is reached again", || {
        can_ping(&h1, "c1", "c3")
    });
    lab.assert_clean();
}
