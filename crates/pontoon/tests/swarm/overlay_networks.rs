//! Attachable overlay networks across hosts.

use std::collections::BTreeSet;

use crate::common::container::{address, can_ping, can_ping_with_size, resolve, run};
use crate::common::swarm::{network_names, remove_network};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, is_docker, skip_on_docker, start_daemon,
    wait_until,
};
use lab::Host;

#[lab::test(full, slow_links)]
fn containers_on_an_attachable_overlay_reach_each_other_across_hosts() {
    let lab = TestLab::swarm(&[2, 1]);
    let hosts: [Host; 3] = lab.hosts();
    let h1 = &hosts[0];
    if !is_docker() {
        // Its packets go through bridge and VXLAN device.
        hosts[2].stop_daemon().unwrap();
        start_daemon(&hosts[2], &["--fast-path=off"]);
    }
    let id = h1.ok("docker network create -d overlay --attachable --subnet 10.99.7.0/24 att");
    let all = BTreeSet::from(
        [
            "att",
            "ingress",
            "docker_gwbridge",
            "bridge",
            "host",
            "none",
        ]
        .map(str::to_string),
    );
    // dockerd sets up the ingress network and its bridge in the background.
    eventually_eq(if is_docker() { 30 } else { 5 }, all, || network_names(h1));
    for (number, host) in (1..).zip(&hosts) {
        assert_eq!(
            network_names(host).contains("att"),
            number == 1,
            "a worker learns of a network when it needs it"
        );
        run(
            host,
            &format!("c{number}"),
            "--network att --network-alias any",
        );
    }
    let addresses: Vec<String> = (1..)
        .zip(&hosts)
        .map(|(n, host)| address(host, &format!("c{n}"), "att"))
        .collect();
    assert_eq!(
        addresses
            .iter()
            .filter(|a| a.starts_with("10.99.7."))
            .collect::<BTreeSet<_>>()
            .len(),
        3
    );
    for (n, host) in (1..).zip(&hosts) {
        let me = format!("c{n}");
        for (m, there) in (1..).zip(&addresses) {
            let name = format!("c{m}");
            wait_until(5, "the name resolves", || {
                resolve(host, &me, &name) == BTreeSet::from([there.clone()])
            });
        }
    }
    for (n, host) in (1..).zip(&hosts) {
        let me = format!("c{n}");
        for (m, there) in (1..).zip(&addresses) {
            assert!(can_ping(host, &me, &format!("c{m}")), "{me} to c{m}");
            assert!(
                can_ping_with_size(host, &me, there, 1400),
                "{me} to {there}, 1400 bytes"
            );
        }
        assert_eq!(
            resolve(host, &me, "any"),
            addresses.iter().cloned().collect()
        );
        // Containers reach hosts outside through docker_gwbridge.
        assert!(
            can_ping(host, &me, &lab.outside().addr.to_string()),
            "{me} to the outside"
        );
        assert_eq!(
            host.ok(&format!("docker exec {me} cat /sys/class/net/eth0/mtu")),
            "1450"
        );
    }
    let again = h1.sh("docker network connect att c1").stderr;
    assert!(
        again.contains("c1 is already attached to network att"),
        "{again}"
    );
    h1.ok("docker create --name late --network att busybox sleep 600");
    h1.ok("docker network connect --alias aaa att late && docker start late");
    assert_eq!(resolve(h1, "c1", "aaa").len(), 1);
    h1.ok("docker rm -f late");
    for (n, host) in (1..).zip(&hosts) {
        let network = host.json("docker network inspect -f '{{json .}}' att");
        let mut differences = Differences::default();
        differences.compare_json(
            &network,
            [
                ("/Id", format!("{id:?}")),
                ("/Driver", r#""overlay""#.into()),
                ("/Scope", r#""swarm""#.into()),
                ("/Attachable", "true".into()),
                ("/Ingress", "false".into()),
                (
                    "/IPAM/Config",
                    r#"[{"Gateway":"10.99.7.1","Subnet":"10.99.7.0/24"}]"#.into(),
                ),
                (
                    "/Options/com.docker.network.driver.overlay.vxlanid_list",
                    r#""4097""#.into(),
                ),
            ],
        );
        differences.assert_none();
        let here = network["Containers"].as_object().unwrap();
        let names: BTreeSet<&str> = here.values().map(|c| c["Name"].as_str().unwrap()).collect();
        // Docker has an endpoint for its load balancer.
        let me = format!("c{n}");
        let balancer = is_docker().then_some("att-endpoint");
        assert_eq!(names, balancer.into_iter().chain([me.as_str()]).collect());
        let mine = here
            .values()
            .find(|c| c["Name"] == format!("c{n}"))
            .unwrap();
        assert_eq!(mine["IPv4Address"], format!("{}/24", addresses[n - 1]));
        let peers = || -> BTreeSet<String> {
            let peers = host.json("docker network inspect -f '{{json .Peers}}' att");
            peers
                .as_array()
                .unwrap()
                .iter()
                .map(|p| p["IP"].as_str().unwrap().to_string())
                .collect()
        };
        eventually_eq(5, hosts.iter().map(|h| h.addr.to_string()).collect(), peers);
    }
    // Other hosts forget a removed container, and its host forgets the network.
    hosts[2].ok("docker rm -f c3");
    wait_until(15, "the name is gone", || {
        resolve(h1, "c1", "c3").is_empty()
    });
    wait_until(5, "the worker has removed the network", || {
        !network_names(&hosts[2]).contains("att")
    });
    hosts[1].ok("docker rm -f c2");
    h1.ok("docker rm -f c1");
    remove_network(10, h1, "att");
    lab.assert_clean();
}

#[lab::test(full)]
fn network_name_takes_precedence_over_an_id_prefix() {
    if skip_on_docker("Docker attaches the container to the local network instead") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    for host in [&h1, &h2] {
        let local = host.ok("docker network create lan");
        let name = &local[..2];
        let swarm = h1.ok(&format!(
            "docker network create -d overlay --attachable --subnet 10.77.0.0/24 {name}"
        ));
        let on = |container: &str| {
            let ids =
                "docker inspect -f '{{range .NetworkSettings.Networks}}{{.NetworkID}} {{end}}'";
            host.ok(&format!("{ids} {container}"))
        };
        run(host, "started", &format!("--network {name}"));
        assert_eq!(on("started"), swarm, "{}", host.name);
        run(host, "connected", "--network none");
        host.ok("docker network disconnect none connected");
        host.ok(&format!(
            "docker network connect --ip 10.77.0.99 {name} connected"
        ));
        assert_eq!(on("connected"), swarm, "{}", host.name);
        // A longer prefix of the id finds the local network.
        run(host, "local", &format!("--network {}", &local[..11]));
        assert_eq!(on("local"), local, "{}", host.name);
        host.ok("docker rm -f started connected local");
        wait_until(10, "the overlay network is removed", || {
            h1.sh(&format!("docker network rm {name}")).status == 0
        });
        host.ok("docker network inspect lan");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn whole_name_wins_over_the_beginning_of_an_id() {
    if skip_on_docker("it takes the beginning of an id that the node knows") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let ingress = h1.ok("docker network inspect -f '{{.Id}}' ingress");
    let name = &ingress[..6];
    let id = h1.ok(&format!(
        "docker network create -d overlay --attachable --subnet 10.66.0.0/24 {name}"
    ));
    for host in [&h1, &h2] {
        wait_until(60, "the node has the ingress network", || {
            host.sh("docker network inspect ingress").status == 0
        });
        for network in [name, &id[..6]] {
            let container = host.ok(&format!(
                "docker run -d --network {network} busybox sleep 600"
            ));
            let addresses = host.ok(&format!("docker exec {container} ip -4 addr"));
            assert!(addresses.contains(" 10.66.0."), "{addresses}");
        }
    }
    // A worker does not know the overlay networks of a container that has never run.
    let host_network = h2.ok("docker network inspect -f '{{.Id}}' host");
    let name = &host_network[..6];
    h1.ok(&format!(
        "docker network create -d overlay --attachable {name}"
    ));
    h2.ok(&format!(
        "docker create --name idle --network {name} busybox true"
    ));
    h2.ok(&format!("docker network disconnect {name} idle"));
    lab.assert_clean();
}
