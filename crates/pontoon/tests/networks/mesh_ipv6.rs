//! Networks of a mesh with IPv6.

use std::collections::BTreeSet;

use lab::Host;

use crate::common::container::{address_v6, can_ping, can_ping_v6, inspect, resolve_v6, run};
use crate::common::mesh::mesh;
use crate::common::swarm::network_names;
use crate::common::{Shell as _, eventually_eq, skip_on_docker, wait_until};

const NETWORKS: [&str; 3] = ["any", "both", "six"];

/// Waits until the containers `NETWORK1` on h1 and `NETWORK2` on h2 reach each other by IPv6, by name and by address.
fn wait_for_pings([h1, h2]: &[Host; 2], network: &str) {
    let names = [1, 2].map(|number| format!("{network}{number}"));
    let [one, two] = &names;
    for ((from, own), (to, name)) in [((h1, one), (h2, two)), ((h2, two), (h1, one))] {
        let there = address_v6(to, name, network);
        eventually_eq(10, BTreeSet::from([there.clone()]), || {
            resolve_v6(from, own, name)
        });
        // With the headers of IPv6 and ICMP, the longest packet.
        wait_until(10, &format!("{own} reaches {name}"), || {
            can_ping_v6(from, own, &there, 1300)
        });
    }
}

#[lab::test(full)]
fn containers_have_ipv6_addresses() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = mesh(&[1, 1]);
    let hosts: [Host; 2] = lab.hosts();
    let [h1, h2] = &hosts;
    let create = "docker network create -d overlay --ipv6";
    h1.ok(&format!(
        "{create} any && {create} --subnet fd61::/64 --gateway fd61::99 both"
    ));
    h2.ok(&format!("{create} --ipv4=false six"));
    for host in &hosts {
        wait_until(10, "the host knows all networks", || {
            let known = network_names(host);
            NETWORKS.iter().all(|network| known.contains(*network))
        });
    }
    let shown = |network: &str| {
        let format = "{{.EnableIPv4}} {{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}}{{end}}";
        h2.ok(&format!("docker network inspect -f '{format}' {network}"))
    };
    let subnets = [shown("any"), shown("six")];
    assert!(subnets[0].starts_with("true true 10."), "{subnets:?}");
    assert!(subnets[1].starts_with("false true fd"), "{subnets:?}");
    assert!(shown("both").ends_with(" fd61::/64"));
    for network in NETWORKS {
        let chosen = if network == "both" {
            "--ip6 fd61::77"
        } else {
            ""
        };
        run(h1, &format!("{network}1"), &format!("--network {network}"));
        run(
            h2,
            &format!("{network}2"),
            &format!("--network {network} {chosen}"),
        );
        wait_for_pings(&hosts, network);
    }
    assert!(can_ping(h1, "any1", "any2") && can_ping(h2, "both2", "both1"));
    assert_eq!(address_v6(h2, "both2", "both"), "fd61::77");
    let own = inspect(h1, "six1", "{{.NetworkSettings.Networks.six.IPAddress}}");
    assert_eq!(own, "");
    let twice = h1.sh("docker run --rm --network both --ip6 fd61::77 busybox true");
    assert!(twice.stderr.contains("Address already in use"), "{twice:?}");

    // A host without power comes back, and its containers start again.
    h2.power_off().unwrap();
    h2.start_daemon().unwrap();
    h2.ok("docker start any2 both2 six2");
    for network in NETWORKS {
        wait_for_pings(&hosts, network);
    }
    lab.assert_clean();
}
