//! The administrator replaces `ingress` and `docker_gwbridge` with networks of his own.

use crate::common::http_service::{CLIENT_ADDRESS_SERVER, send_requests, set_of};
use crate::common::swarm::{
    CREATE_SERVICE, network_names, remove_ingress_network, task_on, wait_for_replicas,
};
use crate::common::{
    Shell as _, TestLab, is_docker, skip_part_on_docker, swarm_init, swarm_join, wait_until,
};

/// The CLI prints this if the network is an ingress network.
const WARNING: &str = "WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run the same \
    docker engine version.";

#[lab::test(full)]
fn routing_mesh_works_on_custom_ingress_and_gwbridge() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    for host in [&h1, &h2] {
        host.ok(
            "docker network create --subnet 10.11.0.0/16 --opt com.docker.network.bridge.name=docker_gwbridge \
             --opt com.docker.network.bridge.enable_icc=false --opt com.docker.network.bridge.enable_ip_masquerade=true \
             --opt com.docker.network.driver.mtu=1300 docker_gwbridge",
        );
    }
    swarm_init(&h1);
    swarm_join(&h2, &h1);

    // The ingress network cannot be removed while a service uses it.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 {CLIENT_ADDRESS_SERVER}"
    ));
    let id = h1.ok("docker service inspect -f '{{.ID}}' web");
    let refused = h1.sh("echo y | docker network rm ingress");
    let reason = format!("ingress network cannot be removed because service {id} depends on it");
    assert!(refused.stderr.contains(&reason), "{}", refused.stderr);
    assert!(refused.stdout.contains(WARNING), "{}", refused.stdout);
    // Docker keeps the old ingress sandbox if the network is removed while a task starts or stops.
    if is_docker() {
        wait_for_replicas(30, &h1, "web", "1/1");
    }
    h1.ok("docker service rm web");
    if is_docker() {
        for host in [&h1, &h2] {
            wait_until(30, "the task is gone", || {
                host.ok("docker ps -aq").is_empty()
            });
        }
    }
    h1.sh("echo n | docker network rm ingress");
    assert!(network_names(&h1).contains("ingress"));
    remove_ingress_network(20, &h1, "ingress");
    let refused = h1
        .sh(&format!(
            "{CREATE_SERVICE} --name web -p 8080:80 {CLIENT_ADDRESS_SERVER}"
        ))
        .stderr;
    assert!(
        refused.contains("service needs ingress network, but no ingress network is present"),
        "{refused}"
    );

    h1.ok(
        "docker network create --driver overlay --ingress --subnet=10.12.0.0/16 --gateway=10.12.0.2 \
         --opt com.docker.network.driver.mtu=1200 my-ingress",
    );
    let config = "{{.Ingress}} {{range .IPAM.Config}}{{.Subnet}} {{.Gateway}}{{end}}";
    assert_eq!(
        h1.ok(&format!("docker network inspect -f '{config}' my-ingress")),
        "true 10.12.0.0/16 10.12.0.2"
    );
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 --replicas 2 {CLIENT_ADDRESS_SERVER}"
    ));
    wait_for_replicas(30, &h1, "web", "2/2");
    for host in [&h1, &h2] {
        let task = task_on(host, "web");
        let addresses = host.ok(&format!("docker exec {task} ip -4 -o addr"));
        assert!(addresses.contains("inet 10.12.0."), "{addresses}");
        assert!(addresses.contains("inet 10.11.0."), "{addresses}");
        let sizes = host.ok(&format!(
            "docker exec {task} sh -c 'cat /sys/class/net/eth*/mtu'"
        ));
        let mut sizes: Vec<&str> = sizes.lines().collect();
        sizes.sort_unstable();
        assert_eq!(sizes, ["1150", "1300"]);
    }
    // Docker's routing mesh needs IPVS, which this kernel does not have.
    if !skip_part_on_docker() {
        let outside = lab.outside();
        for host in [&h1, &h2] {
            let own = host.addr.to_string();
            wait_until(10, "the node's published port reaches both tasks", || {
                send_requests(&outside, "", &own, 8080, 20).servers.len() == 2
            });
            let answers = send_requests(&outside, "", &own, 8080, 20);
            assert_eq!((answers.failed, answers.clients), (0, set_of(outside.addr)));
            let seen = send_requests(host, "", "127.0.0.1", 8080, 1).clients;
            assert!(seen.iter().all(|c| c.starts_with("10.12.0.")), "{seen:?}");
        }
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn node_joins_the_ingress_network_once_its_vni_is_free() {
    if crate::common::skip_on_docker("dockerd tries only once") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("ip link add other type vxlan id 4096 dstport 4789");
    swarm_init(&h1);
    let reason = "another vxlan device uses id 4096";
    wait_until(20, "the log has the reason", || {
        std::fs::read_to_string(h1.log()).unwrap().contains(reason)
    });
    h1.ok("ip link del other");
    wait_until(30, "the node is in the ingress network", || {
        h1.ok("docker network inspect -f '{{json .Containers}}' ingress")
            .contains("ingress-endpoint")
    });
    lab.assert_clean_except(|error| error.contains(reason));
}
