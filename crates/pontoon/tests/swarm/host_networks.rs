//! The hosts' own networks under a swarm or a store.

use lab::Host;

use crate::common::container::{address, can_ping, run};
use crate::common::swarm::create_overlay;
use crate::common::vpn::{count_leaks, start_vpn};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};

fn warnings(host: &Host) -> String {
    host.ok("docker info -f '{{.Warnings}}'")
}

/// Waits until `docker info` and `pontoon doctor` show the text.
fn wait_for_warning(host: &Host, text: &str) {
    wait_until(60, text, || warnings(host).contains(text));
    let doctor = format!("{} doctor", binary().display());
    wait_until(60, "doctor tells", || {
        host.sh(&doctor).stdout.contains(text)
    });
}

fn wait_for_pings(h1: &Host, h2: &Host) {
    wait_until(60, "the containers reach each other", || {
        can_ping(h1, "c1", "c2") && can_ping(h2, "c2", "c1")
    });
}

#[test]
fn nodes_wait_for_their_vpn_and_send_nothing_beside_it() {
    if skip_on_docker("Docker's nodes send by any route") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let vpns = [start_vpn(h1, h2, 1), start_vpn(h2, h1, 2)];
    let leaks = [h1, h2].map(count_leaks);
    // The manager is given the interface, and the worker finds it by the route.
    h1.ok("docker swarm init --advertise-addr vpn0");
    let token = h1.ok("docker swarm join-token -q worker");
    h2.ok(&format!(
        "docker swarm join --token {token} 198.19.78.1:2377"
    ));
    create_overlay(h1);
    run(h1, "c1", "--network att");
    run(h2, "c2", "--network att");
    wait_for_pings(h1, h2);
    let a1 = address(h1, "c1", "att");
    let a2 = address(h2, "c2", "att");

    // The address stays, and the routes go.
    h1.ok("ip link set vpn0 down");
    assert!(!can_ping(h1, "c1", &a2));
    assert_eq!(leaks[0](), "packets 0");

    drop(vpns);
    wait_for_warning(h1, "waits for its address 198.19.78.1");
    h2.restart_daemon().unwrap();
    assert!(!can_ping(h2, "c2", &a1));
    wait_for_warning(h2, "waits for its address 198.19.78.2");

    let vpns = [start_vpn(h1, h2, 1), start_vpn(h2, h1, 22)];
    wait_for_pings(h1, h2);
    let addresses = [h1, h2].map(|host| host.ok("docker info -f '{{.Swarm.NodeAddr}}'"));
    assert_eq!(addresses, ["198.19.78.1", "198.19.78.22"]);
    assert_eq!(leaks.map(|read| read()), ["packets 0"; 2]);
    assert!(!warnings(h1).contains("waits"));
    drop(vpns);
    lab.assert_clean();
}
