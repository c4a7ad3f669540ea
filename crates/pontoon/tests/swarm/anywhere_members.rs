//! The managers' side of `pontoon swarm anywhere`: refusals, and a worker that hardly reaches them.

use lab::Router;

use crate::common::anywhere::{join_command, switch_on};
use crate::common::background::Background;
use crate::common::swarm::{CREATE_SERVICE, swarm_join_as, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, wait_until,
};

/// An address that the worker's router translates to the first manager's.
const ALIAS: &str = "198.18.250.1";

#[lab::test(full)]
fn a_worker_needs_only_the_join_address_and_the_switch_is_not_lost() {
    if skip_on_docker("Docker's nodes must reach each other") {
        return;
    }
    let mut lab = TestLab::new(&[2, 1]);
    lab.network()
        .put_behind(Router::PortKeeping, &["h3"])
        .unwrap();
    let [h1, h2, h3] = &lab.hosts();
    let anywhere = format!("{} swarm anywhere", binary().display());
    let refused = |output: lab::Output, text: &str| {
        assert!(
            output.status != 0 && output.stderr.contains(text),
            "{}",
            output.stderr
        );
    };
    h1.ok("docker swarm init");
    swarm_join_as("manager", h2, h1);
    refused(h3.sh(&join_command(h1)), "pontoon swarm anywhere on");
    refused(h1.sh(&format!("{anywhere} on --tcp-port 2377")), "2377/tcp");
    let listens_on_ipv6 = || h1.ok("ss -6Hltn 'sport = :2377'").contains("2377");
    assert!(!listens_on_ipv6());
    let mut twin = Background::start(h2, &format!("{anywhere} on"));
    switch_on(h1, "");
    eventually_eq(60, Some(0), || twin.status());
    wait_until(30, "the manager listens on IPv6", listens_on_ipv6);

    let as_manager = h1.ok("docker swarm join-token manager | grep 'docker swarm join'");
    refused(h3.sh(&as_manager), "managers must reach each other");
    lab.network().router_of("h3").unwrap().ok(&format!(
        "nft 'add table ip far; add chain ip far in {{ type nat hook prerouting priority -110; }}; \
         add rule ip far in ip daddr {{ {0}, {1} }} drop; \
         add rule ip far in ip daddr {ALIAS} dnat to {0}'",
        h1.addr, h2.addr
    ));
    h3.ok(&join_command(h1).replace(&h1.addr.to_string(), ALIAS));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name job --constraint node.role==worker busybox sleep 1000"
    ));
    wait_for_replicas(60, h1, "job", "1/1");
    let task = h1.ok("docker service ps -q job");
    let both_managers_enter = |after: &str| {
        wait_until(
            90,
            &format!("both managers enter the task after {after}"),
            || {
                [h1, h2]
                    .iter()
                    .all(|manager| manager.sh("docker exec job.1 true").status == 0)
            },
        );
    };
    both_managers_enter("the join");
    refused(h1.sh("docker node promote h3"), "h3 is behind NAT");
    refused(h1.sh(&format!("{anywhere} off")), "h3 (behind NAT)");

    lab.network().change_public_address("h3").unwrap();
    let public = lab.network().router_of("h3").unwrap().addr;
    eventually_eq(60, public.to_string(), || {
        h1.ok("docker node inspect -f '{{.Status.Addr}}' h3")
    });
    switch_on(h2, "--port 7000");
    h3.stop_daemon().unwrap();
    h3.start_daemon().unwrap();
    both_managers_enter("a new address, a new port and a restart");

    // Clients do not see the labels, so this update lacks them.
    h1.ok("docker swarm update --task-history-limit 3");
    let shown = h1.ok("docker info -f '{{json .Swarm}}'; docker node inspect h3");
    assert!(!shown.contains("pontoon.anywhere."), "{shown}");
    h2.stop_daemon().unwrap();
    h1.ok("docker swarm init --force-new-cluster");
    let state = h1.ok(&anywhere);
    assert!(state.starts_with("on") && state.contains("7000"), "{state}");
    eventually_eq(60, 0, || h1.sh("docker exec job.1 true").status);
    assert_eq!(h1.ok("docker service ps -q job"), task);
    h2.start_daemon().unwrap();
    h2.ok("docker swarm leave --force");
    lab.assert_clean();
}

#[lab::test(full)]
fn the_switch_hears_from_a_worker_that_refuses_requests_of_managers() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, h3] = &lab.hosts();
    start_daemon(h1, &[]);
    start_daemon(h2, &[]);
    start_daemon(h3, &["--manager-access=false"]);
    h1.ok("docker swarm init");
    swarm_join_as("manager", h2, h1);
    swarm_join_as("worker", h3, h1);
    let anywhere = format!("{} swarm anywhere", binary().display());
    let has_tunnel = || !h3.ok("ss -Hlun 'sport = :6783'").is_empty();
    // The follower's calls pass the leader.
    switch_on(h2, "");
    assert!(has_tunnel());
    h1.ok(&format!("{anywhere} off"));
    wait_until(30, "the tunnel has ended", || !has_tunnel());
    lab.assert_clean();
}
