//! Containers on a bridge: links, addresses, routes, sysctls, and what removal and failure leave behind.

use std::time::{Duration, Instant};

use crate::common::*;
use netstate::{Ns, Row};

#[lab::test(quick)]
fn two_containers_reach_each_other_and_the_gateway() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        state
            .set("endpoint/1", endpoint("c1", "10.9.0.2/24"))
            .await
            .unwrap();
        let mut second = endpoint("c2", "10.9.0.3/24");
        second.push(address(named("c2"), "eth0", "fd00:9::3/64"));
        second.push(route(named("c2"), "0.0.0.0/0", Some("10.9.0.1"), "eth0"));
        second.push(Row::Sysctl {
            ns: named("c2"),
            key: "net.ipv4.ip_unprivileged_port_start".into(),
            value: "0".into(),
        });
        state.set("endpoint/2", second).await.unwrap();
        run_in("c1", "ping -c1 -W1 10.9.0.3");
        run_in("c2", "ping -c1 -W1 10.9.0.1");
        // No duplicate address detection: usable at once.
        assert!(!run_in("c2", "ip -6 addr show dev eth0 scope global").contains("tentative"));
        assert!(run_in("c2", "ip route").contains("default via 10.9.0.1 dev eth0"));
        assert_eq!(
            run_in("c2", "cat /proc/sys/net/ipv4/ip_unprivileged_port_start").trim(),
            "0"
        );
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());

        for owner in ["endpoint/1", "endpoint/2", "network/a"] {
            state.remove(owner).await.unwrap();
        }
        assert_eq!(run("ip -o link | wc -l").trim(), "1", "only lo is left");
        assert_eq!(run(&format!("ls {DIR}")), "");
        assert_eq!(state.stats().rows, 0);
        assert_eq!(state.stats().healed, 0);
    });
}

/// Links, addresses and routes, without the state of carriers.
fn kernel() -> String {
    run(
        "ip -o link | awk '{print $2, $(NF-2)}'; ip -o addr | awk '{print $2, $4}'; \
         ip -4 route show table all | sed 's/ linkdown//'",
    )
}

#[lab::test(quick)]
fn each_of_many_namespaces_has_its_own_sysctl_compared() {
    isolated(|| async {
        let state = start().await;
        for n in 0..100 {
            let ns = named(&format!("c{n}"));
            let sysctl = Row::Sysctl {
                ns: ns.clone(),
                key: "net.ipv4.ip_default_ttl".into(),
                value: (100 + n).to_string(),
            };
            state
                .set(&format!("sandbox/{n}"), vec![Row::Netns(ns), sysctl])
                .await
                .unwrap();
        }
        // Often enough to use several instances of procfs.
        for n in 0..12 {
            run_in(&format!("c{n}"), "sysctl -w net.ipv4.ip_default_ttl=7");
            let found = state.audit().await.unwrap();
            assert!(
                found.len() == 1 && found[0].contains(&format!("netns c{n}")),
                "{found:?}"
            );
        }
    });
}

#[lab::test(quick)]
fn a_full_bridge_says_so() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        run(
            "for n in $(seq 511); do echo link add a$n master br0 type veth peer name b$n; echo link set b$n master br0; done | ip -batch -",
        );
        state
            .set("endpoint/1", endpoint("c1", "10.9.0.2/24"))
            .await
            .unwrap();
        let error = state
            .set("endpoint/2", endpoint("c2", "10.9.0.3/24"))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("only 1,023 ports"), "{error}");
        assert_eq!(run(&format!("ls {DIR}")).trim(), "c1");
    });
}

#[lab::test(quick)]
fn a_failure_leaves_nothing_and_names_the_row() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        let before = kernel();
        let mut rows = endpoint("c1", "10.9.0.2/24");
        rows.push(route(named("c1"), "0.0.0.0/0", Some("192.0.2.1"), "eth0"));
        let error = state.set("endpoint/1", rows).await.unwrap_err().to_string();
        assert!(
            error.starts_with(
                "cannot add route 0.0.0.0/0 via 192.0.2.1 dev eth0 netns c1: network is unreachable"
            ),
            "{error}"
        );
        assert_eq!(kernel(), before);
        assert_eq!(run(&format!("ls {DIR}")), "");

        // The owner's former rows hold again.
        state
            .set("endpoint/1", endpoint("c1", "10.9.0.2/24"))
            .await
            .unwrap();
        let mut rows = endpoint("c1", "10.9.0.7/24");
        rows.push(address(named("c1"), "eth7", "10.9.1.2/24"));
        let error = state.set("endpoint/1", rows).await.unwrap_err().to_string();
        assert!(
            error.contains("dev eth7") && error.contains("the link does not exist"),
            "{error}"
        );
        let addresses = run_in("c1", "ip -4 -o addr show dev eth0");
        assert!(
            addresses.contains("10.9.0.2/24") && !addresses.contains("10.9.0.7"),
            "{addresses}"
        );
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
    });
}

#[lab::test(quick)]
fn links_of_others_are_left_alone_but_bridges_are_used() {
    isolated(|| async {
        run("ip link add br0 type bridge && ip link add v-c1 type veth peer name theirs");
        let index = ifindex("br0");
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        assert_eq!(ifindex("br0"), index);
        let error = state
            .set("endpoint/1", endpoint("c1", "10.9.0.2/24"))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("file exists") && error.contains("choose another name"),
            "{error}"
        );
        run("ip link show v-c1");
        state.remove("network/a").await.unwrap();
        assert_eq!(
            ifindex("br0"),
            index,
            "a bridge that was lent is given back"
        );
        assert!(!run("ip addr show br0").contains("10.9.0.1"));
    });
}

#[lab::test(quick)]
fn a_changed_row_changes_the_link_in_place() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        let mut rows = endpoint("c1", "10.9.0.2/24");
        state.set("endpoint/1", rows.clone()).await.unwrap();
        let index = ifindex("v-c1");
        if let Row::Link(link) = &mut rows[1] {
            link.mtu = Some(1400);
            link.mac = Some(mac("02:42:0a:09:00:99"));
            link.port.isolated = true;
            link.port.hairpin = true;
        }
        state.set("endpoint/1", rows).await.unwrap();
        assert_eq!(ifindex("v-c1"), index);
        let text = run("ip -d link show v-c1");
        for part in [
            "mtu 1400",
            "02:42:0a:09:00:99",
            "hairpin on",
            "isolated on",
            "alias pontoon",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(run_in("c1", "ip link show eth0").contains("mtu 1400"));
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
    });
}

#[lab::test(full)]
fn joining_is_quick_and_does_not_slow_down_with_numbers() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/16"))
            .await
            .unwrap();
        let mut times = Vec::new();
        for i in 0..60u32 {
            let mut rows = endpoint(&format!("c{i}"), &format!("10.9.1.{i}/16"));
            rows.push(route(
                named(&format!("c{i}")),
                "0.0.0.0/0",
                Some("10.9.0.1"),
                "eth0",
            ));
            let start = Instant::now();
            state.set(&format!("endpoint/{i}"), rows).await.unwrap();
            times.push(start.elapsed());
        }
        times.sort();
        println!("join: median {:?}, slowest {:?}", times[30], times[59]);
        // Generous: the machine is shared. On a quiet one the median is about 2 ms.
        assert!(times[30].as_millis() < 60, "{times:?}");
        let start = Instant::now();
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        println!("audit of 60 namespaces: {:?}", start.elapsed());
        let start = Instant::now();
        for i in 0..10 {
            state.remove(&format!("endpoint/{i}")).await.unwrap();
        }
        println!("leave: {:?} each", start.elapsed() / 10);
        let rest = (10..60)
            .map(|i| (format!("endpoint/{i}"), Vec::new()))
            .collect();
        let start = Instant::now();
        state.set_many(rest).await.unwrap();
        println!("leave: 50 at once in {:?}", start.elapsed());
        assert_eq!(run("ip -o link | wc -l").trim(), "2");
        assert_eq!(run(&format!("ls {DIR}")), "");
    });
}

#[lab::test(quick)]
fn two_hundred_at_once() {
    isolated(|| async {
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/16"))
            .await
            .unwrap();
        let calls = (0..200u32).map(|i| {
            let state = state.clone();
            tokio::spawn(async move {
                // One that cannot be must not take others with it.
                let link = if i == 77 { "absent" } else { "br0" };
                let row = address(Ns::Host, link, &format!("10.9.2.{i}/16"));
                (i, state.set(&format!("extra/{i}"), vec![row]).await)
            })
        });
        for call in calls.collect::<Vec<_>>() {
            let (i, result) = call.await.unwrap();
            assert_eq!(result.is_ok(), i != 77, "{i}: {result:?}");
        }
        assert_eq!(state.stats().failed, 1);
        let count = run("ip -4 -o addr show dev br0 | wc -l");
        assert_eq!(count.trim(), "200");
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
    });
}

/// A container that ends just after something changed in its namespace is nothing that could not be compared.
#[lab::test(quick)]
fn a_namespace_that_goes_while_it_is_dirty_is_no_failure() {
    isolated(|| async {
        let state = start().await;
        for i in 0..5 {
            let ns = named("gone");
            let rows = vec![Row::Netns(ns.clone()), bridge(ns.clone(), "br1")];
            state.set("sandbox/gone", rows).await.unwrap();
            run_in("gone", "ip link set br1 down");
            state.remove("sandbox/gone").await.unwrap();
            tokio::time::sleep(Duration::from_millis(60)).await;
            assert_eq!(state.stats().failed, 0, "round {i}");
        }
    });
}

/// A daemon that dies between making a link and marking it.
#[lab::test(quick)]
fn a_link_that_was_not_marked_in_time_is_known_again() {
    isolated(|| async {
        // The group that links of the mark `pontoon` are made in.
        for name in ["br0", "br-half"] {
            run(&format!("ip link add {name} group 540021706 type bridge"));
        }
        run("ip link add v-half group 540021706 type veth peer name v-end");
        run("ip link add theirs type bridge");
        let index = ifindex("br0");
        let state = start().await;
        state
            .set("network/a", network("10.9.0.1/24"))
            .await
            .unwrap();
        state
            .set("endpoint/1", endpoint("c1", "10.9.0.2/24"))
            .await
            .unwrap();
        assert_eq!(state.remove_leftovers().await.unwrap(), 2);
        assert_eq!(ifindex("br0"), index);
        for name in ["br0", "v-c1"] {
            let text = run(&format!("ip link show {name}"));
            assert!(
                text.contains("alias pontoon") && text.contains("group default"),
                "{text}"
            );
        }
        let left = run("ip -br link");
        assert!(left.contains("theirs") && !left.contains("half"), "{left}");
        state.remove("endpoint/1").await.unwrap();
        state.remove("network/a").await.unwrap();
        assert!(!run("ip -br link").contains("br0"), "it is ours to remove");
    });
}

#[lab::test(quick)]
fn leftovers_go_from_every_container_of_a_dense_host() {
    isolated(|| async {
        let state = start().await;
        for n in 10..60 {
            let name = format!("c{n}");
            state
                .set(&name, vec![Row::Netns(named(&name))])
                .await
                .unwrap();
        }
        for name in ["c10", "c59"] {
            run_in(name, "nft add table ip pontoon-left");
        }
        state.remove_leftovers().await.unwrap();
        assert_eq!(run_in("c10", "nft list tables"), "");
        let began = Instant::now();
        while !run_in("c59", "nft list tables").is_empty() {
            assert!(
                began.elapsed() < lab::time_limit(Duration::from_secs(20)),
                "a table is left"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}
