//! A service's address as a route through a group of nexthops.

use std::collections::BTreeSet;

use crate::common::*;
use netstate::{Nexthop, NexthopGroup, Ns, Row};

const VIP: &str = "10.1.0.200";
const GROUP: u32 = 200;

/// The group of these backends (`10.1.0.<n>`), and the address that leads to it.
fn service(backends: &[u8]) -> Vec<Row> {
    service_with(backends, GROUP, 64, 10)
}

fn service_with(backends: &[u8], group: u32, buckets: u16, idle_seconds: u16) -> Vec<Row> {
    let link = || "br0".to_owned();
    let nexthop = |n: &u8| {
        Row::Nexthop(Nexthop {
            ns: Ns::Host,
            id: u32::from(*n),
            via: [10, 1, 0, *n].into(),
            link: link(),
        })
    };
    let members: BTreeSet<u32> = backends.iter().map(|n| u32::from(*n)).collect();
    let mut rows: Vec<Row> = backends.iter().map(nexthop).collect();
    rows.push(Row::NexthopGroup(NexthopGroup {
        ns: Ns::Host,
        id: group,
        link: link(),
        members,
        buckets,
        idle_seconds,
    }));
    rows.push(Row::MultipathRoute {
        ns: Ns::Host,
        dst: format!("{VIP}/32").parse().unwrap(),
        group,
        link: link(),
    });
    rows
}

fn nexthops() -> Vec<String> {
    let list = run("ip nexthop list");
    let words = |line: &str| line.split(" proto").next().unwrap().trim().to_owned();
    list.lines().map(words).collect()
}

async fn world() -> netstate::NetState {
    let state = start().await;
    state.set("net", network("10.1.0.1/24")).await.unwrap();
    // A port, so that the bridge has a carrier.
    state.set("c", endpoint("c", "10.1.0.2/24")).await.unwrap();
    state
}

#[lab::test(quick)]
fn a_group_follows_its_members_and_goes() {
    isolated(|| async {
        let state = world().await;
        state.set("service", service(&[2, 3, 4])).await.unwrap();
        let route = || run(&format!("ip route show {VIP}"));
        assert!(route().contains("nhid 200"), "{}", route());
        let group = || nexthops().into_iter().find(|line| line.contains("group"));
        assert!(group().unwrap().contains("group 2/3/4 type resilient"));

        state.set("service", service(&[2, 4, 5])).await.unwrap();
        assert!(group().unwrap().contains("group 2/4/5"), "{:?}", group());
        assert!(route().contains("nhid 200"));
        state.set("service", service(&[5])).await.unwrap();
        assert_eq!(nexthops().len(), 2);
        assert_eq!(state.audit().await.unwrap(), [""; 0]);

        state.remove("service").await.unwrap();
        assert_eq!((nexthops(), route()), (vec![], String::new()));
        assert_eq!(state.stats().failed, 0);
    });
}

/// The number of members that have a bucket.
fn members_in_use() -> usize {
    let buckets = run("ip nexthop bucket");
    BTreeSet::from_iter(buckets.lines().map(|line| line.split("nhid").nth(1))).len()
}

#[lab::test(quick)]
fn busy_buckets_move_only_without_an_idle_time() {
    isolated(|| async {
        let state = world().await;
        run("sysctl -w net.ipv4.fib_multipath_hash_policy=1");
        let set = |backends, idle| state.set("service", service_with(backends, GROUP, 8, idle));
        set(&[2, 3], 600).await.unwrap();
        // A bucket counts as unused if it was used in the tick in which it was filled.
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        for port in 1..500 {
            socket.send_to(b"", (VIP, port)).unwrap();
        }
        set(&[2, 3, 4], 600).await.unwrap();
        assert_eq!(members_in_use(), 2);
        set(&[2, 3, 4, 5], 0).await.unwrap();
        assert_eq!(members_in_use(), 4);
    });
}

#[lab::test(quick)]
fn a_route_moves_to_a_larger_group_and_back() {
    isolated(|| async {
        let state = world().await;
        for (count, group, buckets) in [(64, 200, 64), (100, 201, 4096), (64, 200, 64)] {
            let backends = Vec::from_iter(2..2 + count);
            let rows = service_with(&backends, group, buckets, 0);
            state.set("service", rows).await.unwrap();
            assert!(run("ip route").contains(&format!("nhid {group}")));
            assert_eq!(members_in_use(), backends.len());
            assert_eq!(state.audit().await.unwrap(), [""; 0]);
        }
    });
}

/// The kernel reports the group after each member that it loses. A comparison would take seconds in a large network.
#[lab::test(quick)]
fn replacing_a_member_causes_no_comparison() {
    isolated(|| async {
        let state = world().await;
        let witness = Row::Sysctl {
            ns: Ns::Host,
            key: "net.ipv4.ip_default_ttl".into(),
            value: "70".into(),
        };
        state.set("witness", vec![witness]).await.unwrap();
        state.set("service", service(&[2, 3])).await.unwrap();
        // Only a comparison finds this.
        run("sysctl -w net.ipv4.ip_default_ttl=71");
        state.set("service", service(&[2, 4])).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        assert_eq!(state.stats().healed, 0);
    });
}

#[lab::test(quick)]
fn what_others_take_away_is_put_back() {
    isolated(|| async {
        let state = world().await;
        state.set("service", service(&[2, 3])).await.unwrap();
        let before = nexthops();
        for damage in [
            "ip nexthop del id 2",
            "ip nexthop del id 200",
            "ip nexthop replace id 200 group 2 type resilient",
            "ip nexthop flush",
            "ip route del 10.1.0.200",
            "ip link set br0 down",
        ] {
            run(damage);
            let healed = || nexthops() == before && run("ip route").contains("nhid 200");
            within_a_second(damage, healed).await;
        }
    });
}

#[lab::test(quick)]
fn a_restart_adopts_and_sweeps() {
    isolated(|| async {
        let state = world().await;
        state.set("service", service(&[2, 3])).await.unwrap();
        drop(state);
        let state = world().await;
        state.set("service", service(&[2])).await.unwrap();
        state.remove_leftovers().await.unwrap();
        let left = nexthops();
        assert_eq!(left.len(), 2, "{left:?}");
        assert!(
            left.iter().any(|line| line.contains("group 2 ")),
            "{left:?}"
        );
        state.remove("service").await.unwrap();
        drop(state);
    });
}
