//! Bridge networks, and published ports on them.

use std::net::UdpSocket;
use std::time::Duration;

use engine_types::network::CreateOptions;
use netstate::Ns;

use crate::common::{Background, Node, isolated, run, to, try_run, wait_until, with_subnet};

#[lab::test(quick)]
fn containers_reach_and_resolve_only_those_on_their_networks() {
    isolated(async || {
        let node = Node::local().await;
        let c = &node.controller;
        c.create("front", with_subnet("10.1.0.0/24")).await.unwrap();
        c.create("back", with_subnet("10.2.0.0/24")).await.unwrap();
        let a = node.run("a", &[to("front")], &[]).await;
        let b = node.run("b", &[to("front"), to("back")], &[]).await;
        let d = node.run("d", &[to("back")], &[]).await;
        assert!(node.pings(&a, "10.1.0.3"), "same bridge");
        assert!(node.pings(&b, &node.ip(&d, "back")), "second interface");
        assert!(node.pings(&a, "10.1.0.1"), "gateway");
        assert!(!node.pings(&a, &node.ip(&d, "back")), "another network");

        let nslookup = |from: &str, name: &str| {
            try_run(&node.inside(from, &format!("busybox nslookup {name} 127.0.0.11")))
        };
        let (found, text) = nslookup(&a, "b");
        assert!(found && text.contains("10.1.0.3"), "{text}");
        let (found, text) = nslookup(&b, "d.back");
        assert!(found && text.contains("10.2.0.3"), "{text}");
        let (found, text) = nslookup(&a, "10.1.0.3");
        assert!(found && text.contains("b.front"), "{text}");
        assert!(!nslookup(&a, "d").0, "a name on another network");

        // With enable_icc=false, containers reach the gateway but not each other.
        let without_icc = CreateOptions {
            options: Some(
                [(
                    "com.docker.network.bridge.enable_icc".to_string(),
                    "false".to_string(),
                )]
                .into(),
            ),
            ..with_subnet("10.3.0.0/24")
        };
        c.create("without-icc", without_icc).await.unwrap();
        let e = node.run("e", &[to("without-icc")], &[]).await;
        let f = node.run("f", &[to("without-icc")], &[]).await;
        assert!(!node.pings(&e, &node.ip(&f, "without-icc")));
        assert!(node.pings(&e, "10.3.0.1"));
        // A network with IPv4 and IPv6.
        let mut dual = with_subnet("10.4.0.0/24");
        dual.enable_ipv6 = Some(true);
        let v6 = with_subnet("fd00:4::/64").ipam.unwrap().config.unwrap();
        dual.ipam
            .as_mut()
            .unwrap()
            .config
            .as_mut()
            .unwrap()
            .extend(v6);
        c.create("dual", dual).await.unwrap();
        let g = node.run("g", &[to("dual")], &[]).await;
        let h = node.run("h", &[to("dual")], &[]).await;
        let ipv6 = c.endpoints(&h)["dual"].global_ipv6_address.to_string();
        let ping = node.inside(&g, &format!("busybox ping -6 -c 1 -W 1 {ipv6}"));
        wait_until("IPv6 between containers", || try_run(&ping).0).await;
        let (found, text) = nslookup(&g, "h");
        assert!(found && text.contains(&ipv6), "{text}");
        for id in [a, b, d, e, f, g, h] {
            assert!(c.sandbox_remove(&id).await.is_empty());
        }
        assert_eq!(run("ls /mnt/local/netns"), "");
        assert!(!run("ip -o link").contains("veth"));
    });
}

const OUTSIDE: &str = "ip link add uplink type veth peer name out netns TID; ip addr add 192.0.2.1/24 dev uplink; ip link set uplink up; nsenter --net=/mnt/outside.net ip addr add 192.0.2.2/24 dev out; nsenter --net=/mnt/outside.net ip link set out up; nsenter --net=/mnt/outside.net ip route add default via 192.0.2.1";

#[lab::test(quick)]
fn only_published_ports_are_open() {
    isolated(async || {
        let _outside = Node::remote("outside", OUTSIDE).await;
        let node = Node::local().await;
        let c = &node.controller;
        c.create("n", with_subnet("10.1.0.0/24")).await.unwrap();
        let a = node
            .run("a", &[to("n")], &["8080:80/tcp", "127.0.0.1:8081:80/tcp"])
            .await;
        let b = node.run("b", &[to("n")], &[]).await;
        let serve = |port: u16| {
            Background::start(
                &node.inside(&a, &format!("busybox nc -ll -p {port} -e /bin/echo hello")),
            )
        };
        let _server = (serve(80), serve(81));
        let get = |at: &str| {
            try_run(&format!("echo | busybox nc -w 1 {at}"))
                .1
                .contains("hello")
        };
        let from = |ns: &str, at: &str| {
            let command = format!("nsenter --net={ns} busybox nc -w 1 {at} </dev/null");
            try_run(&command).1.contains("hello")
        };
        wait_until("the server is up", || get("10.1.0.2 80")).await;
        wait_until("loopback", || get("127.0.0.1 8080")).await;
        wait_until("the host's address", || get("192.0.2.1 8080")).await;
        wait_until("published on loopback", || get("127.0.0.1 8081")).await;
        assert!(!get("192.0.2.1 8081"), "published on loopback only");
        let outside = "/mnt/outside.net";
        wait_until("from outside", || from(outside, "192.0.2.1 8080")).await;
        assert!(!from(outside, "10.1.0.2 80"), "the container's own address");
        assert!(!from(outside, "10.1.0.2 81"), "unpublished");
        for container in [&a, &b] {
            let ns = c.sandbox(container).unwrap().netns.unwrap();
            wait_until("hairpin", || from(&ns.to_string_lossy(), "192.0.2.1 8080")).await;
        }
        let ns = c.sandbox(&b).unwrap().netns.unwrap();
        run(&node.inside(&b, "ip route add 127.0.0.2 via 10.1.0.1"));
        assert!(
            !from(&ns.to_string_lossy(), "127.0.0.2 8081"),
            "a container on the host's loopback"
        );
        // A neighbour that routes 127.0.0.1 to the host must not reach ports published there.
        for command in [
            "ip addr flush dev lo",
            "ip route add 127.0.0.1 via 192.0.2.1",
            "sysctl -qw net.ipv4.conf.out.route_localnet=1",
        ] {
            run(&format!("nsenter --net={outside} {command}"));
        }
        for port in [8080, 8081] {
            let at = format!("127.0.0.1 {port}");
            assert!(!from(outside, &at), "a neighbour on the host's loopback");
        }
        // Packets from a container with a loopback source address are dropped.
        let service = UdpSocket::bind("10.1.0.1:5000").unwrap();
        service
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        run(&node.inside(&b, "sysctl -qw net.ipv4.conf.eth0.route_localnet=1"));
        for (own, arrives) in [("10.1.0.3", true), ("127.0.0.1", false)] {
            let ns = Ns::Named(ns.file_name().unwrap().to_string_lossy().into_owned());
            let send = move || UdpSocket::bind((own, 0))?.send_to(b"hi", "10.1.0.1:5000");
            node.netstate.run_in(&ns, send).await.unwrap().unwrap();
            let received = service.recv_from(&mut [0; 8]);
            assert_eq!(received.is_ok(), arrives, "from {own}: {received:?}");
        }
        // Containers reach the outside with the host's address: outside has no route to 10.1.0.0/24.
        run("nsenter --net=/mnt/outside.net ip route del default");
        assert!(node.pings(&b, "192.0.2.2"), "masquerade");
        assert!(c.sandbox_remove(&a).await.is_empty());
        assert!(!run("nft list ruleset").contains("8080"));
    });
}

/// A client that keeps sending reaches the container that publishes the port now, although the kernel has tracked a connection
/// to the old one.
#[lab::test(quick)]
fn tracked_connections_do_not_outlive_a_container() {
    isolated(async || {
        let outside = Node::remote("outside", OUTSIDE).await;
        let node = Node::local().await;
        let c = &node.controller;
        c.create("n", with_subnet("10.1.0.0/24")).await.unwrap();
        // One socket, and so one connection for the kernel.
        let client = udp_in(&outside, Ns::Host, 4000).await;
        let send = || client.send_to(b"hi", "192.0.2.1:5353").unwrap();
        let tracked = |what: &str| run("conntrack -L 2>/dev/null || true").contains(what);
        node.run("first", &[to("n")], &[]).await;
        send();
        assert!(
            tracked("dport=5353"),
            "tracked, although nothing listens on the port"
        );
        for name in ["second", "third"] {
            let id = node.run(name, &[to("n")], &["5353:53/udp"]).await;
            let netns = c.sandbox(&id).unwrap().netns.unwrap();
            let netns = netns.file_name().unwrap().to_string_lossy().into_owned();
            let server = udp_in(&node, Ns::Named(netns), 53).await;
            let mut text = [0; 9];
            send();
            let (length, from) = server.recv_from(&mut text).unwrap();
            assert_eq!(&text[..length], b"hi", "{name}");
            server.send_to(name.as_bytes(), from).unwrap();
            let (length, from) = client.recv_from(&mut text).unwrap();
            assert_eq!(&text[..length], name.as_bytes());
            assert_eq!(from.to_string(), "192.0.2.1:5353");
            let ip = node.ip(&id, "n");
            assert!(tracked(&ip));
            assert!(c.sandbox_remove(&id).await.is_empty());
            assert!(!tracked(&ip), "no tracked connection to {name}");
            // Takes the address, so that the next container gets another one.
            node.run(&format!("after-{name}"), &[to("n")], &[]).await;
        }
    });
}

/// A socket in the namespace that waits at most one second for a packet.
async fn udp_in(node: &Node, ns: Ns, port: u16) -> UdpSocket {
    let open = move || UdpSocket::bind(("0.0.0.0", port)).unwrap();
    let socket = node.netstate.run_in(&ns, open).await.unwrap();
    let timeout = Some(Duration::from_secs(1));
    socket.set_read_timeout(timeout).unwrap();
    socket
}
