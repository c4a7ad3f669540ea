//! Destinations that packets must not reach by the default route.

use crate::common::*;
use ipnet::IpNet;
use netstate::{Ns, Row};

fn subnets() -> [IpNet; 2] {
    ["10.9.7.0/24", "fd99:7::/64"].map(|subnet| subnet.parse().unwrap())
}

#[lab::test(quick)]
fn packets_are_refused_while_no_other_route_leads_there() {
    isolated(|| async {
        let state = start().await;
        let rows = subnets().map(|dst| Row::Unreachable {
            ns: Ns::Host,
            dst,
            blackhole: false,
        });
        state.set("endpoint/1", rows.into()).await.unwrap();
        run(
            "ip link add eth7 type veth peer name eth8 && ip link set eth8 up && ip link set eth7 up
             ip addr add 10.9.8.1/24 dev eth7 && ip -6 addr add fd99:8::1/64 dev eth7 nodad
             ip route add default dev eth7 && ip -6 route add default dev eth7",
        );
        for address in ["10.9.7.5", "fd99:7::5"] {
            let refused = run(&format!("ip route get {address} 2>&1 || true"));
            assert!(!refused.contains("eth7"), "{refused}");
        }
        // The kernel's own route for an interface comes first.
        run("ip addr add 10.9.7.1/24 dev eth7 && ip -6 addr add fd99:7::1/64 dev eth7 nodad");
        for address in ["10.9.7.5", "fd99:7::5"] {
            assert!(run(&format!("ip route get {address}")).contains("dev eth7"));
        }
        let refused = || run("ip route show type unreachable; ip -6 route show type unreachable");
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        run("ip route del unreachable 10.9.7.0/24 metric 4294967295");
        within_a_second("it is back", || refused().contains("10.9.7.0/24")).await;

        // A new process knows the routes, and removes those that nobody wants.
        drop(state);
        let state = start().await;
        let [first, _] = subnets().map(|dst| Row::Unreachable {
            ns: Ns::Host,
            dst,
            blackhole: false,
        });
        state.set("endpoint/1", vec![first]).await.unwrap();
        state.remove("endpoint/1").await.unwrap();
        assert!(!refused().contains("10.9.7.0/24"));
    });
}
