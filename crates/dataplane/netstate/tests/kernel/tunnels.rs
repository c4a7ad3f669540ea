//! Tunnels between hosts that route subnets: VXLAN, IPIP and WireGuard. A kernel without one of them must say so: `make test-all PARTS=vm`
//! runs this on one that has them all.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::common::*;
use ipnet::IpNet;
use netstate::{
    Link, LinkKind, Mac, NetState, Ns, Route, Row, SecretKey, WireGuard, WireGuardPeer,
};

/// Host `n` has the address 192.0.2.n and the subnet 10.5.n.0/24. Both hosts are namespaces of one machine.
#[derive(Clone, Copy)]
struct Station(u8);

impl Station {
    fn ns(self) -> Ns {
        named(&format!("h{}", self.0))
    }

    fn underlay(self) -> Ipv4Addr {
        [192, 0, 2, self.0].into()
    }

    fn address(self) -> IpAddr {
        [10, 5, self.0, 0].into()
    }

    fn subnet(self) -> IpNet {
        IpNet::new(self.address(), 24).unwrap()
    }

    fn mac(self) -> Mac {
        Mac([2, 0, 0, 0, 0, self.0])
    }

    fn tunnel(self, kind: LinkKind) -> Vec<Row> {
        let link = Link {
            mtu: Some(1400),
            ..link(self.ns(), "tunnel", kind)
        };
        vec![
            Row::Link(link),
            address(self.ns(), "tunnel", &format!("{}/32", self.address())),
        ]
    }

    fn route(self, to: Station, via: Option<IpAddr>) -> Row {
        Row::Route(Route {
            ns: self.ns(),
            dst: to.subnet(),
            via,
            link: "tunnel".into(),
            table: None,
            onlink: via.is_some(),
        })
    }
}

fn vxlan(from: Station, to: Station) -> Vec<Row> {
    let kind = LinkKind::Vxlan {
        vni: 1,
        port: 8472,
        local: Some(from.underlay().into()),
        socket_ns: from.ns(),
        mode: netstate::VxlanMode::Bridged,
    };
    let mut rows = from.tunnel(kind);
    if let Some(Row::Link(link)) = rows.first_mut() {
        link.mac = Some(from.mac());
    }
    let (ns, link) = (from.ns(), "tunnel".to_owned());
    rows.extend([
        Row::Neighbour {
            ns: ns.clone(),
            link: link.clone(),
            ip: to.address(),
            mac: to.mac(),
        },
        Row::Fdb {
            ns,
            link,
            mac: to.mac(),
            dst: to.underlay().into(),
        },
        from.route(to, Some(to.address())),
    ]);
    rows
}

fn ipip(from: Station, to: Station) -> Vec<Row> {
    let mut rows = from.tunnel(LinkKind::Ipip {
        local: from.underlay(),
    });
    rows.push(from.route(to, Some(to.underlay().into())));
    rows
}

fn wireguard(from: Station, to: Station) -> Vec<Row> {
    // Private keys of the two hosts, and the public ones that follow from them.
    let private = |host: Station| [[0x48; 32], [0x50; 32]][usize::from(host.0 - 1)];
    let public = |host: Station| {
        let text = [
            "9177b23278cbf0f3d17c36f2acc9b55e9c85f87b220a5386ec370d663e20e337",
            "ef38b4abd14b0a919cbe6839f6185b97d32607bee359c6c53c12cc7597867d59",
        ][usize::from(host.0 - 1)];
        let byte = |i: usize| u8::from_str_radix(&text[2 * i..2 * i + 2], 16).unwrap();
        std::array::from_fn(byte)
    };
    let mut rows = from.tunnel(LinkKind::WireGuard);
    rows.extend([
        Row::WireGuard(WireGuard {
            ns: from.ns(),
            link: "tunnel".into(),
            port: 51820,
            private_key: SecretKey(private(from)),
        }),
        Row::WireGuardPeer(WireGuardPeer {
            ns: from.ns(),
            link: "tunnel".into(),
            public_key: public(to),
            shared_key: Some(SecretKey([7; 32])),
            endpoint: SocketAddr::new(to.underlay().into(), 51820),
            allowed: [to.subnet(), "fc00::/64".parse().unwrap()].into(),
            keepalive: 25,
        }),
        from.route(to, None),
    ]);
    rows
}

/// Two hosts on one wire.
async fn stations(state: &NetState) -> [Station; 2] {
    let [a, b] = [Station(1), Station(2)];
    let wire = veth(a.ns(), "eth0", None, ("h2", "eth0"));
    let mut rows = vec![Row::Netns(a.ns()), Row::Netns(b.ns()), Row::Link(wire)];
    for host in [a, b] {
        rows.push(address(
            host.ns(),
            "eth0",
            &format!("{}/24", host.underlay()),
        ));
    }
    state.set("wire", rows).await.unwrap();
    [a, b]
}

fn check(kind: &'static str, rows: fn(Station, Station) -> Vec<Row>) {
    isolated(|| async move {
        let state = start().await;
        let [a, b] = stations(&state).await;
        let result = state.set("a", rows(a, b)).await;
        if let Err(error) = result {
            let missing = format!(
                "this kernel has no {kind} devices: load the module {kind} or use a kernel built with it"
            );
            assert!(error.to_string().ends_with(&missing), "{error}");
            assert!(!try_run(&format!("modinfo {kind}")).0, "the kernel has it");
            return lab::skip(&format!(
                "this kernel has no {kind}: only the error was checked"
            ));
        }
        state.set("b", rows(b, a)).await.unwrap();
        run_in("h1", "ping -c1 -W2 10.5.2.0");
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        let before = run_in("h1", "ip -o link show tunnel");
        drop(state);

        // After a restart nothing is created again, and packets never stop.
        let state = start().await;
        stations(&state).await;
        for (owner, rows) in [("a", rows(a, b)), ("b", rows(b, a))] {
            state.set(owner, rows).await.unwrap();
        }
        assert_eq!(state.remove_leftovers().await.unwrap(), 0);
        assert_eq!(run_in("h1", "ip -o link show tunnel"), before);

        run_in("h1", "ip link del tunnel");
        within_a_second("a deleted tunnel is back", || {
            try_in("h1", "ping -c1 -W0.3 10.5.2.0")
        })
        .await;
        for owner in ["a", "b"] {
            state.remove(owner).await.unwrap();
        }
        assert!(!try_in("h1", "ip link show tunnel"));
    });
}

#[lab::test(quick)]
fn vxlan_routes_subnets() {
    check("vxlan", vxlan);
}

#[lab::test(quick)]
fn ipip_where_the_kernel_has_it() {
    check("ipip", ipip);
}

#[lab::test(quick)]
fn wireguard_where_the_kernel_has_it() {
    check("wireguard", wireguard);
}

/// Routes on a link that is not ours are leftovers if they lead to a network that is ours.
#[lab::test(quick)]
fn routes_of_a_previous_run_are_removed() {
    isolated(|| async {
        run(
            "ip link add eth0 type veth peer name far && ip link set eth0 up && ip link set far up && ip addr add 192.0.2.1/24 dev eth0",
        );
        let state = start().await;
        let to = |dst| route(Ns::Host, dst, Some("192.0.2.9"), "eth0");
        state
            .set(
                "a",
                vec![to("10.5.1.0/24"), to("10.5.2.0/24"), to("10.6.0.0/24")],
            )
            .await
            .unwrap();
        run("ip route add 10.5.3.0/24 via 192.0.2.9");
        drop(state);
        let state = start().await;
        state
            .own_routes_to(vec!["10.5.0.0/16".parse().unwrap()])
            .await
            .unwrap();
        state.set("a", vec![to("10.5.1.0/24")]).await.unwrap();
        assert_eq!(state.remove_leftovers().await.unwrap(), 1);
        let routes = run("ip route");
        let left: Vec<&str> = routes
            .lines()
            .filter(|line| line.contains("via"))
            .map(|line| line.split(' ').next().unwrap())
            .collect();
        assert_eq!(left, ["10.5.1.0/24", "10.5.3.0/24", "10.6.0.0/24"]);
    });
}

/// flannel leaves its VXLAN device behind, which would keep ours from its name and VNI.
#[lab::test(quick)]
fn a_link_of_another_program_is_taken_over() {
    isolated(|| async {
        run(
            "ip link add tunnel type vxlan id 1 dstport 8472 local 127.0.0.1 nolearning && ip link set tunnel up",
        );
        let state = start().await;
        let kind = LinkKind::Vxlan {
            vni: 1,
            port: 8472,
            local: Some(ip("127.0.0.1")),
            socket_ns: Ns::Host,
            mode: netstate::VxlanMode::Bridged,
        };
        let rows = || vec![Row::Link(link(Ns::Host, "tunnel", kind.clone()))];
        state.set("a", rows()).await.unwrap_err();
        state.take_over_link("tunnel").await.unwrap();
        state.take_over_link("no-such-link").await.unwrap();
        state.set("a", rows()).await.unwrap();
        state.remove("a").await.unwrap();
        assert!(!try_run("ip link show tunnel").0);
    });
}
