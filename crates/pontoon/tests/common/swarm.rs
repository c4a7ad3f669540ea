//! Swarms, their services and overlay networks.

use std::collections::BTreeSet;

use lab::Host;

use super::container::{can_ping, run};
use super::{Shell as _, TestLab, eventually_eq, wait_until};

/// `docker swarm init` on the host's own address.
pub fn swarm_init(manager: &Host) {
    manager.ok(&format!(
        "docker swarm init --advertise-addr={0} --listen-addr={0}:2377",
        manager.addr
    ));
}

/// `docker swarm join` as a worker.
pub fn swarm_join(worker: &Host, manager: &Host) {
    swarm_join_as("worker", worker, manager);
}

/// [`swarm_join`] on all these hosts at once.
pub fn swarm_join_all(workers: &[Host], manager: &Host) {
    std::thread::scope(|scope| {
        for worker in workers {
            scope.spawn(|| swarm_join(worker, manager));
        }
    });
}

/// `docker swarm join` as a `worker` or `manager`.
pub fn swarm_join_as(role: &str, node: &Host, manager: &Host) {
    let token = manager.ok(&format!("docker swarm join-token -q {role}"));
    node.ok(&format!(
        "docker swarm join --advertise-addr={0} --listen-addr={0}:2377 --token {token} {1}:2377",
        node.addr, manager.addr
    ));
}

/// Replaces the host's address by another one of its subnet, as a DHCP client does. Returns the new one.
pub fn change_address(host: &Host, last: u8) -> String {
    let old = host.addr.to_string();
    let (subnet, _) = old.rsplit_once('.').unwrap();
    let new = format!("{subnet}.{last}");
    host.ok(&format!(
        "set -e; set -- $(ip -o -4 addr show | grep -w {old}); dev=$2 prefix=${{4#*/}}; \
         gateway=$(ip -4 route show default | cut -d' ' -f3); \
         ip addr del {old}/$prefix dev $dev; ip addr add {new}/$prefix dev $dev; \
         ip route replace default via $gateway"
    ));
    new
}

/// `docker swarm join` that leaves the choice of the address to the node.
pub fn swarm_join_by_route(worker: &Host, manager: &Host) {
    let token = manager.ok("docker swarm join-token -q worker");
    worker.ok(&format!(
        "docker swarm join --token {token} {}:2377",
        manager.addr
    ));
}

/// The beginning of a `docker service create` command; an image and its command must end it. An update is complete at once, and not
/// only after five seconds without a failure.
pub const CREATE_SERVICE: &str = "docker service create --no-resolve-image --detach --stop-grace-period 0s --update-monitor 100ms";

pub fn node_id(host: &Host) -> String {
    host.ok("docker info -f '{{.Swarm.NodeID}}'")
}

/// States of all nodes in one line: `Ready Ready`.
pub fn node_states(manager: &Host) -> String {
    manager
        .ok("docker node ls --format '{{.Status}}'")
        .replace('\n', " ")
}

/// Replicas as `docker service ls` shows them: `2/3`.
pub fn replicas(manager: &Host, service: &str) -> String {
    manager.ok(&format!(
        "docker service ls -f name={service} --format '{{{{.Replicas}}}}'"
    ))
}

/// Waits until [`replicas`] are the expected ones.
#[track_caller]
pub fn wait_for_replicas(seconds: u64, manager: &Host, service: &str, expected: &str) {
    eventually_eq(seconds, expected.to_owned(), || replicas(manager, service));
}

/// State of the service's last update; empty as long as the manager has not started it.
pub fn update_state(manager: &Host, service: &str) -> String {
    let state = "{{with .UpdateStatus}}{{.State}}{{end}}";
    manager.ok(&format!("docker service inspect -f '{state}' {service}"))
}

/// The service's virtual IPs with prefix lengths, one for each network and address family.
pub fn virtual_ips(manager: &Host, service: &str) -> Vec<String> {
    let format = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
    let list = manager.ok(&format!("docker service inspect -f '{format}' {service}"));
    list.split_whitespace().map(str::to_owned).collect()
}

pub fn network_names(host: &Host) -> BTreeSet<String> {
    host.ok("docker network ls --format '{{.Name}}'")
        .lines()
        .map(str::to_string)
        .collect()
}

/// Removes a network of the swarm as soon as no task uses it any more.
pub fn remove_network(seconds: u64, manager: &Host, network: &str) {
    let remove = format!("docker network rm {network}");
    wait_until(seconds, &format!("network {network} is removed"), || {
        manager.sh(&remove).status == 0
    });
}

/// Removes the ingress network, for which the CLI asks for confirmation.
pub fn remove_ingress_network(seconds: u64, manager: &Host, network: &str) {
    let remove = format!("echo y | docker network rm {network}");
    wait_until(seconds, "the ingress network is removed", || {
        manager.sh(&remove).status == 0
    });
}

/// Id of the first running container of a service on a host.
pub fn task_on(host: &Host, service: &str) -> String {
    let label = format!("label=com.docker.swarm.service.name={service}");
    let ids = host.ok(&format!("docker ps -q -f status=running -f {label}"));
    ids.lines()
        .next()
        .unwrap_or_else(|| panic!("no task of {service} on {}", host.name))
        .to_string()
}

/// Path of the network namespace, on this host, of its only overlay network beside the ingress network.
pub fn overlay_namespace(host: &Host) -> String {
    let ingress = host.ok("docker network inspect -f '{{printf \"%.9s\" .Id}}' ingress");
    let dir = host.dir().join("exec/netns").display().to_string();
    let found = host.ok(&format!(
        "for ns in {dir}/*; do case $ns in *{ingress}*) continue ;; esac; \
         nsenter --net=$ns ip -o link show type vxlan | grep -q . && echo $ns; done; true"
    ));
    assert_eq!(found.lines().count(), 1, "{found}");
    found
}

/// Creates the attachable overlay network `att`.
pub fn create_overlay(manager: &Host) {
    manager.ok("docker network create -d overlay --attachable --subnet 10.99.7.0/24 att");
}

/// Runs container c1 on h1 and c2 on h2, both on the overlay network `att`, and waits until they reach each other by name.
pub fn run_overlay_pair(h1: &Host, h2: &Host) {
    create_overlay(h1);
    run(h1, "c1", "--network att");
    run(h2, "c2", "--network att");
    wait_until(10, "c1 and c2 reach each other by name", || {
        can_ping(h1, "c1", "c2") && can_ping(h2, "c2", "c1")
    });
}

/// A swarm of two hosts behind a router, with [`run_overlay_pair`].
pub fn overlay_pair() -> (TestLab, Host, Host) {
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = lab.hosts();
    run_overlay_pair(&h1, &h2);
    (lab, h1, h2)
}
