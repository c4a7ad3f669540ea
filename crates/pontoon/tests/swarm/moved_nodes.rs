//! Nodes whose address changes while containers run: another DHCP lease, another network.

use std::time::{Duration, Instant};

use crate::common::background::PingMonitor;
use crate::common::container::{address, can_ping_without_daemon, pid, run};
use crate::common::swarm::{
    change_address, create_overlay, node_id, node_states, swarm_init, swarm_join_by_route,
};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use lab::Host;

#[lab::test(full)]
fn containers_reach_each_other_again_soon_after_a_node_s_address_has_changed() {
    if skip_on_docker("Docker's nodes do not follow a change of their address") {
        return;
    }
    let lab = TestLab::new(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_by_route(&h2, &h1);
    swarm_join_by_route(&h3, &h1);
    create_overlay(&h1);
    run(&h2, "c2", "--network att");
    run(&h3, "c3", "--network att");
    let (p2, p3) = (pid(&h2, "c2"), pid(&h3, "c3"));
    let (a2, a3) = (address(&h2, "c2", "att"), address(&h3, "c3", "att"));
    wait_until(10, "the containers reach each other", || {
        can_ping_without_daemon(&h3, &p3, &a2)
    });
    let pings = PingMonitor::start(&h3, "c3", &a2);

    let new = change_address(&h2, 77);
    let changed = Instant::now();
    // A few pings may still be answered before the old address is gone.
    std::thread::sleep(Duration::from_millis(300));
    let before = pings.answers();
    wait_until(10, "pings are answered in both directions", || {
        pings.answers() > before && can_ping_without_daemon(&h2, &p2, &a3)
    });
    println!("reached after {:?}", changed.elapsed());
    let addresses = || h1.ok("docker node inspect -f '{{.Status.Addr}}' $(docker node ls -q)");
    wait_until(5, "the manager knows the address", || {
        addresses().lines().any(|addr| addr == new)
    });
    eventually_eq(10, "Ready Ready Ready".to_owned(), || node_states(&h1));
    assert_eq!(h2.ok("docker info -f '{{.Swarm.NodeAddr}}'"), new);
    assert_eq!(pid(&h2, "c2"), p2, "the container was not restarted");
    lab.assert_clean();
}

#[lab::test(full)]
fn managers_are_found_at_their_new_addresses() {
    if skip_on_docker("Docker's nodes do not follow a change of their address") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    h1.ok("docker swarm init");
    swarm_join_by_route(&h2, &h1);
    swarm_join_by_route(&h3, &h1);
    // The only manager. Workers hear of its new address from gossip.
    let first = change_address(&h1, 71);
    let manager = |host: &Host| {
        let format = "{{range .Swarm.RemoteManagers}}{{.Addr}} {{end}}";
        host.ok(&format!("docker info -f '{format}'"))
    };
    wait_until(30, "the workers have a session with the manager", || {
        [&h2, &h3]
            .iter()
            .all(|host| manager(host) == format!("{first}:2377"))
    });
    eventually_eq(20, "Ready Ready Ready".to_owned(), || node_states(&h1));

    // One of three managers.
    let (n2, n3) = (node_id(&h2), node_id(&h3));
    h1.ok(&format!("docker node promote {n2} {n3}"));
    let status = |node: &str| {
        let format = "{{with .ManagerStatus}}{{.Reachability}} {{.Addr}}{{end}}";
        h1.sh(&format!("docker node inspect -f '{format}' {node}"))
            .stdout
            .trim()
            .to_owned()
    };
    for (host, node) in [(&h2, &n2), (&h3, &n3)] {
        let expected = format!("reachable {}:2377", host.addr);
        eventually_eq(20, expected, || status(node));
    }
    let second = change_address(&h2, 72);
    eventually_eq(20, format!("reachable {second}:2377"), || status(&n2));
    wait_until(10, "it manages the swarm", || {
        h2.sh("docker network create -d overlay there").status == 0
    });
    lab.assert_clean();
}
