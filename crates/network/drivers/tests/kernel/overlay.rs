//! An overlay network between two hosts.

use std::net::IpAddr;
use std::time::Duration;

use cnm::{ConnectRequest, SharedNetwork, Subnet};
use peers::RemoteEndpoint;

use crate::common::{
    Background, Node, host_state, isolated, run, to, try_run, wait_until, with_subnet,
};

fn overlay(internal: bool) -> SharedNetwork {
    let subnet = |third: u8, vni| Subnet {
        subnet: format!("10.0.{third}.0/24").parse().unwrap(),
        gateway: Some([10, 0, third, 1].into()),
        vni,
    };
    SharedNetwork {
        id: "overlay0123456789".into(),
        name: "net".into(),
        driver: "overlay".into(),
        internal,
        attachable: true,
        subnets: vec![subnet(1, 4097), subnet(2, 4098)],
        vxlan_port: 4789,
        ..SharedNetwork::default()
    }
}

fn at(ip: &str) -> ConnectRequest {
    let mut request = to("net");
    request.preallocated = true;
    request
        .settings
        .ipam_config
        .get_or_insert_default()
        .ipv4_address = ip.into();
    request
}

/// Tells `to` about the endpoints of `from`, as gossip does.
async fn announce(from: &Node, vtep: &str, to: &Node) {
    let view = from.controller.local_endpoints().borrow().clone();
    for (network, endpoints) in &view.networks {
        for (id, endpoint) in endpoints {
            let addresses = std::iter::once(endpoint.address).chain(endpoint.address_v6);
            let peer = RemoteEndpoint::container(addresses, endpoint.mac, vtep.parse().unwrap());
            to.controller.set_peer(network, id, Some(peer)).await;
            to.controller
                .set_names(network, id, endpoint.record.clone())
                .await;
        }
    }
}

const UNDERLAY: &str = "ip link add ul type veth peer name ul netns TID; ip addr add 192.0.2.1/24 dev ul; ip link set ul up; nsenter --net=/mnt/there.net ip addr add 192.0.2.2/24 dev ul; nsenter --net=/mnt/there.net ip link set ul up";

async fn two_hosts() -> (Node, Node) {
    let there = Node::remote("there", UNDERLAY).await;
    let here = Node::local().await;
    for (node, vtep) in [(&here, [192, 0, 2, 1]), (&there, [192, 0, 2, 2])] {
        node.controller.set_vtep(Some(IpAddr::from(vtep))).await;
        node.controller
            .add_shared_network(overlay(false))
            .await
            .unwrap();
    }
    (here, there)
}

#[lab::test(quick)]
fn containers_on_two_hosts_reach_each_other() {
    isolated(async || {
        let (here, there) = two_hosts().await;
        let before = host_state();
        let a = here.run("a", &[at("10.0.1.5")], &[]).await;
        let b = there.run("b", &[at("10.0.1.6")], &[]).await;
        let d = there.run("d", &[at("10.0.2.6")], &[]).await;
        assert!(!here.pings(&a, "10.0.1.6"), "the peer is not announced yet");
        announce(&here, "192.0.2.1", &there).await;
        announce(&there, "192.0.2.2", &here).await;
        // The kernel caches the failed neighbour lookup for up to a second.
        wait_until("a container on another host", || here.pings(&a, "10.0.1.6")).await;
        assert!(there.pings(&b, "10.0.1.5"), "the other direction");
        assert!(here.pings(&a, "10.0.2.6"), "the other subnet");
        let big = here.inside(&a, "busybox ping -c 1 -W 1 -s 1400 10.0.1.6");
        assert!(try_run(&big).0, "1,400 bytes");
        let tracked = try_run("conntrack -L -p udp --dport 4789").1;
        assert!(
            !tracked.contains("dport=4789"),
            "the tunnel is not tracked: {tracked}"
        );
        let nslookup = here.inside(&a, "busybox nslookup b 127.0.0.11");
        wait_until("the name is known", || {
            try_run(&nslookup).1.contains("10.0.1.6")
        })
        .await;
        assert!(
            here.pings(&a, "192.0.2.2"),
            "outside through docker_gwbridge"
        );

        // A local container takes over the address of a remote one.
        assert!(there.controller.sandbox_remove(&b).await.is_empty());
        let e = here.run("e", &[at("10.0.1.6")], &[]).await;
        wait_until("the address is local", || here.pings(&a, "10.0.1.6")).await;
        let _ = d;
        for id in [&a, &e] {
            assert!(here.controller.sandbox_remove(id).await.is_empty());
        }
        assert_eq!(host_state(), before, "nothing is left on the host");
    });
}

#[lab::test(quick)]
fn a_restart_loses_no_packet() {
    isolated(async || {
        let (here, there) = two_hosts().await;
        here.controller
            .create("n", with_subnet("10.9.0.0/24"))
            .await
            .unwrap();
        let a = here.run("a", &[at("10.0.1.5")], &[]).await;
        let b = there.run("b", &[at("10.0.1.6")], &[]).await;
        let d = here.run("d", &[to("n")], &["8080:80/tcp"]).await;
        let e = here.run("e", &[to("n")], &[]).await;
        announce(&here, "192.0.2.1", &there).await;
        announce(&there, "192.0.2.2", &here).await;
        let ping = |from: &str, target: &str| {
            let command = here.inside(from, &format!("busybox ping -c 100 -i 0.01 {target}"));
            Background::start(&command)
        };
        let pings = [ping(&a, "10.0.1.6"), ping(&d, "10.9.0.3")];
        tokio::time::sleep(Duration::from_millis(200)).await;
        let here = here.restart(&[a.clone(), d.clone(), e.clone()]).await;
        let drift = here.netstate.audit().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        for ping in pings {
            let text = ping.finish();
            assert!(text.contains(" 0% packet loss"), "{text}");
        }
        assert_eq!(drift, Vec::<String>::new());
        let (found, text) = try_run(&here.inside(&d, "busybox nslookup e 127.0.0.11"));
        assert!(found && text.contains("10.9.0.3"), "{text}");
        let nslookup = here.inside(&a, "busybox nslookup b 127.0.0.11");
        wait_until("remote names are back", || {
            try_run(&nslookup).1.contains("10.0.1.6")
        })
        .await;
        // A container that died while the daemon was down is removed.
        let here = here.restart(&[a.clone(), d.clone()]).await;
        assert!(here.controller.sandbox(&e).is_none());
        assert_eq!(
            run("ls /mnt/local/netns | wc -l").trim(),
            "3",
            "two sandboxes and the overlay"
        );
        let _ = b;
    });
}
