//! A simulated cluster must converge in spite of packet loss, partitions, crashes, restarts and constant changes.

use std::time::{Duration, Instant};

use crate::sim::{Simulation, seed};
use rand::RngExt;

const NETWORKS: [&str; 2] = ["neta", "netb"];
/// How soon all nodes must have the current entries after a change or the end of a partition.
const CONVERGENCE: Duration = Duration::from_secs(2);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Every host is in the first network, every third in the second.
fn networks_of(host: usize) -> &'static [&'static str] {
    if host.is_multiple_of(3) {
        &NETWORKS
    } else {
        &NETWORKS[..1]
    }
}

/// Which hosts speak only Docker's protocol: none, some or all.
const MIXES: [fn(usize) -> bool; 3] = [|_| false, |host| host % 3 == 1, |_| true];

fn cluster(seed: u64, hosts: usize, keys: Vec<Vec<u8>>) -> Simulation {
    mixed_cluster(seed, hosts, keys, MIXES[0])
}

fn mixed_cluster(
    seed: u64,
    hosts: usize,
    keys: Vec<Vec<u8>>,
    classic: fn(usize) -> bool,
) -> Simulation {
    let mut sim = Simulation::new(seed, hosts, keys);
    sim.classic = classic;
    sim.loss = 0.02;
    for host in 0..hosts {
        sim.start_agent(host, networks_of(host));
        sim.run(Duration::from_millis(5));
    }
    sim.run(secs(6));
    sim
}

/// Sets and deletes entries on random hosts, one every 50 ms. There are few keys and even fewer addresses, so that another
/// host often reuses them at once.
fn churn(sim: &mut Simulation, time: Duration) {
    let end = sim.now + time;
    while sim.now < end {
        let live = sim.live_hosts();
        let host = live[sim.rng.random_range(0..live.len())];
        let network = networks_of(host)[sim.rng.random_range(0..networks_of(host).len())];
        let key = format!("ep{:02}", sim.rng.random_range(0..60));
        let ip = format!("10.0.0.{}", sim.rng.random_range(0..30));
        let entry = sim
            .oracle
            .entries
            .get(&(network.to_string(), key.clone()))
            .cloned();
        match entry {
            None => sim.set(host, network, &key, &ip),
            Some((owner, _)) => {
                if let Some(at) = owner_of(sim, &owner) {
                    sim.delete(at, network, &key);
                    // Reuse the key on another host within a second, if that host can have learned of the delete.
                    if sim.rng.random_bool(0.5) && sim.side[at] == sim.side[host] {
                        sim.run(Duration::from_millis(500));
                        sim.set(host, network, &key, &ip);
                    }
                }
            }
        }
        sim.run(Duration::from_millis(50));
    }
}

fn owner_of(sim: &Simulation, name: &str) -> Option<usize> {
    sim.hosts
        .iter()
        .position(|host| host.as_ref().is_some_and(|host| host.name == name))
}

/// Describes the first host whose view differs from the entries that exist.
fn find_difference(sim: &Simulation) -> Option<String> {
    sim.live_hosts().into_iter().find_map(|index| {
        let host = sim.hosts[index].as_ref()?;
        let expected = sim.oracle.expected_view(&host.name, &host.networks);
        (host.view != expected).then(|| {
            let missing: Vec<_> = expected
                .iter()
                .filter(|(k, v)| host.view.get(k) != Some(v))
                .collect();
            let unexpected: Vec<_> = host
                .view
                .iter()
                .filter(|(k, v)| expected.get(k) != Some(v))
                .collect();
            format!("host {index} lacks {missing:?} and has {unexpected:?} too many")
        })
    })
}

/// Runs until all hosts have the current entries, and returns how long that took. Fails after `bound`.
fn converge_within(sim: &mut Simulation, bound: Duration, when: &str) -> Duration {
    let start = sim.now;
    loop {
        let Some(difference) = find_difference(sim) else {
            println!("{when}: converged after {:?}", sim.now - start);
            return sim.now - start;
        };
        assert!(
            sim.now - start < bound,
            "{when}: after {bound:?} {difference}"
        );
        sim.run(Duration::from_millis(50));
    }
}

/// Checks that every host knows exactly the live hosts.
fn assert_members(sim: &Simulation, when: &str) {
    let mut expected: Vec<String> = sim
        .hosts
        .iter()
        .flatten()
        .map(|host| host.name.clone())
        .collect();
    expected.sort();
    for index in sim.live_hosts() {
        let host = sim.hosts[index].as_ref().expect("a running agent");
        let mut members: Vec<String> = host
            .agent
            .cluster_peers()
            .into_iter()
            .map(|p| p.name)
            .collect();
        members.sort();
        assert_eq!(members, expected, "{when}: host {index}");
    }
}

/// Lets the queues drain, then checks that no user gets any more events, although gossip is repeated, synced and reaped.
fn assert_stable(sim: &mut Simulation) {
    sim.run(secs(4));
    sim.reported = Some(Vec::new());
    sim.run(secs(34));
    assert_eq!(
        sim.reported.take(),
        Some(Vec::new()),
        "events were reported although nothing changed"
    );
    assert_eq!(find_difference(sim), None);
}

/// Partitions the hosts by `side` for some time, with changes on all sides.
fn partition(sim: &mut Simulation, time: Duration, side: impl Fn(usize) -> u8, when: &str) {
    sim.oracle.stale_allowed_until = Some(sim.now + time + CONVERGENCE);
    sim.partition(side);
    churn(sim, time);
    sim.heal();
    converge_within(sim, CONVERGENCE, when);
}

#[test]
fn a_hundred_hosts_converge() {
    hundred_hosts(MIXES[0]);
}

#[test]
fn a_hundred_hosts_converge_with_some_that_speak_dockers_protocol() {
    hundred_hosts(MIXES[1]);
}

fn hundred_hosts(classic: fn(usize) -> bool) {
    let started = Instant::now();
    let mut sim = mixed_cluster(seed(1), 100, Vec::new(), classic);
    assert_members(&sim, "after the start");
    churn(&mut sim, secs(4));
    converge_within(&mut sim, CONVERGENCE, "after churn");

    // Half the cluster is cut off, with two of the three managers on one side. Three hosts have crashed; two of them restart
    // during the partition, one on each side.
    for host in [2, 50, 99] {
        sim.crash(host);
    }
    sim.oracle.stale_allowed_until = Some(sim.now + secs(34));
    sim.partition(|host| u8::from(host % 2 == 1));
    churn(&mut sim, secs(10));
    for host in [2, 99] {
        sim.start_agent(host, networks_of(host));
    }
    churn(&mut sim, secs(20));
    sim.heal();
    converge_within(&mut sim, CONVERGENCE, "half the cluster cut off for 30 s");

    partition(
        &mut sim,
        secs(30),
        |host| u8::from(host == 42),
        "one host cut off for 30 s",
    );

    sim.leave(7);
    converge_within(&mut sim, CONVERGENCE, "a host left");
    sim.crash(13);
    sim.start_agent(13, networks_of(13));
    converge_within(&mut sim, CONVERGENCE, "kill -9 and restart");
    sim.set(14, NETWORKS[0], "lost", "10.0.0.99");
    converge_within(&mut sim, CONVERGENCE, "an entry of a host that will die");
    sim.crash(14);
    converge_within(&mut sim, secs(30), "a host died");
    assert_stable(&mut sim);
    assert_members(&sim, "at the end");
    println!("took {:?}", started.elapsed());
}

/// Runs an encrypted cluster of three to six hosts through every kind of fault. Returns a hash of everything that happened.
fn small_cluster(seed: u64, classic: fn(usize) -> bool) -> u64 {
    let hosts = 3 + (seed % 4) as usize;
    let mut sim = mixed_cluster(seed, hosts, vec![b"0123456789abcdef".to_vec()], classic);
    assert_members(&sim, "after the start");
    churn(&mut sim, secs(5));
    converge_within(&mut sim, CONVERGENCE, "after churn");

    for _ in 0..5 {
        let time = Duration::from_millis(sim.rng.random_range(100..4000));
        let alone = sim.rng.random_range(0..hosts);
        partition(
            &mut sim,
            time,
            |host| u8::from(host == alone),
            "cut off for a moment",
        );
    }
    let last = hosts - 1;
    partition(
        &mut sim,
        secs(3),
        |host| u8::from(host == last),
        "cut off for 3 s",
    );
    partition(
        &mut sim,
        secs(30),
        |host| u8::from(host == last),
        "cut off for 30 s",
    );
    partition(
        &mut sim,
        secs(100),
        |host| u8::from(host == 0),
        "the first manager cut off for 100 s",
    );
    partition(
        &mut sim,
        secs(15),
        |host| host as u8,
        "all hosts cut off from each other",
    );

    // The host restarts and sets an entry at once, while the others still believe that the old agent is alive.
    sim.crash(last);
    sim.start_agent(last, networks_of(last));
    sim.set(last, NETWORKS[0], "restarted", "10.0.0.99");
    converge_within(&mut sim, CONVERGENCE, "kill -9 and restart");
    sim.oracle.stale_allowed_until = Some(sim.now + secs(12));
    sim.partition(|host| u8::from(host == last));
    sim.crash(last);
    sim.run(secs(10));
    sim.start_agent(last, networks_of(last));
    sim.run(secs(1));
    sim.set(last, NETWORKS[0], "restarted", "10.0.0.98");
    sim.heal();
    converge_within(&mut sim, CONVERGENCE, "restarted behind a partition");

    leave_and_join_a_network(&mut sim, last);
    sim.leave(last);
    converge_within(&mut sim, CONVERGENCE, "a host left");
    sim.run(secs(1));
    assert_members(&sim, "a host left");
    sim.start_agent(last, networks_of(last));
    converge_within(&mut sim, CONVERGENCE, "the host joined again");
    assert_stable(&mut sim);
    assert_members(&sim, "at the end");
    sim.trace()
}

/// Nodes join a failed node's address twice a second, each time with a bulk sync. If a dockerd has that address by now, such
/// a sync makes it miss the answer to its own, and its containers wait 30 seconds for their network.
#[test]
fn a_host_that_was_down_for_minutes_replaces_its_failed_node() {
    let mut sim = cluster(seed(1), 3, Vec::new());
    let failed =
        |sim: &mut Simulation| [0, 1].map(|host| sim.with(host, |agent, _| agent.stats().failed));
    sim.oracle.stale_allowed_until = Some(sim.now + secs(30));
    sim.crash(2);
    sim.run(secs(180));
    assert_eq!(failed(&mut sim), [1, 1]);
    sim.start_agent(2, networks_of(2));
    sim.run(CONVERGENCE);
    assert_eq!(failed(&mut sim), [0, 0]);
}

#[test]
fn a_frozen_agent_gets_one_respite_and_an_ended_one_gets_none() {
    for seed in seed(0)..seed(0) + 20 * seeds() {
        let count_failed = |is_frozen: bool, times: &[u64]| {
            let mut sim = cluster(seed, 10, Vec::new());
            for host in 0..10 {
                sim.with(host, |agent, _| agent.set_respite(secs(60)));
            }
            sim.oracle.stale_allowed_until = Some(sim.now + secs(200));
            sim.crash(9);
            sim.frozen.extend(is_frozen.then_some(9));
            Vec::from_iter(times.iter().map(|time| {
                sim.run(secs(*time));
                let failed = |host: &usize| sim.with(*host, |agent, _| agent.stats().failed) > 0;
                (0..9).filter(failed).count()
            }))
        };
        assert_eq!(count_failed(true, &[60, 40]), [0, 9], "seed {seed}");
        assert_eq!(count_failed(false, &[40]), [9], "seed {seed}");
    }
}

/// Until then, the host keeps the endpoints that were removed while its daemon was away.
#[test]
fn a_restarted_host_learns_that_it_is_in_sync() {
    // The hosts that it joins through are not in the second network, and nobody is in the third.
    let networks = [NETWORKS[0], NETWORKS[1], "netc"];
    for seed in seed(0)..seed(0) + seeds() {
        let mut sim = cluster(seed, 5, Vec::new());
        sim.leave_network(0, NETWORKS[1]);
        sim.set(3, NETWORKS[1], "key", "10.0.0.1");
        sim.run(secs(2));
        sim.crash(4);
        sim.start_agent(4, &networks);
        let synced = |sim: &Simulation| {
            let host = sim.hosts[4].as_ref().unwrap();
            networks.map(|network| host.synced.contains(network))
        };
        sim.run(secs(5));
        assert_eq!(synced(&sim), [true, true, false], "seed {seed}");
        sim.run(secs(35));
        assert_eq!(synced(&sim), [true; 3], "seed {seed}");
    }
}

/// The others take the former agent for alive, suspect or dead, and its entry has the later time.
#[test]
fn a_host_keeps_its_entries_at_another_address() {
    for hosts in [3, 6] {
        for pause in 0..12 {
            let mut sim = cluster(seed(pause), hosts, Vec::new());
            sim.set(hosts - 1, NETWORKS[0], "key", "10.0.0.1");
            sim.run(secs(1));
            sim.crash(hosts - 1);
            sim.run(secs(pause));
            sim.hosts.push(None);
            sim.side.push(0);
            sim.start_agent(hosts, &NETWORKS[..1]);
            sim.set(hosts, NETWORKS[0], "key", "10.0.0.1");
            let when = format!("one of {hosts} hosts was away for {pause} s");
            converge_within(&mut sim, secs(10), &when);
        }
    }
}

/// A host leaves a network and joins it again at once, with another entry than before.
fn leave_and_join_a_network(sim: &mut Simulation, host: usize) {
    let name = sim.hosts[host]
        .as_ref()
        .expect("a running agent")
        .name
        .clone();
    sim.set(host, NETWORKS[0], "before", "10.0.0.97");
    sim.run(secs(1));
    sim.leave_network(host, NETWORKS[0]);
    if sim.rng.random_bool(0.5) {
        sim.run(secs(1));
    }
    sim.join_network(host, NETWORKS[0]);
    sim.set(host, NETWORKS[0], "after", "10.0.0.97");
    converge_within(sim, CONVERGENCE, "left a network and joined it again");
    assert!(sim.oracle.entries.values().any(|(owner, _)| *owner == name));
}

/// Number of seeds to try, from `GOSSIP_SIM_SEEDS`.
fn seeds() -> u64 {
    std::env::var("GOSSIP_SIM_SEEDS").map_or(6, |n| n.parse().expect("a number"))
}

#[test]
fn small_clusters_converge_for_many_seeds() {
    for seed in seed(0)..seed(0) + seeds() {
        for (mix, classic) in MIXES.into_iter().enumerate() {
            println!("mix {mix}");
            small_cluster(seed, classic);
        }
    }
}

#[test]
fn the_simulation_is_deterministic() {
    let seed = seed(7);
    assert_eq!(small_cluster(seed, MIXES[1]), small_cluster(seed, MIXES[1]));
}

/// moby#53141: after a node failed, its network membership was forgotten, and what it wrote afterwards was refused for
/// hours. Also, entries that it deleted while it was unreachable must not reappear even for a moment: the oracle allows no
/// stale entries here.
#[test]
fn a_returning_node_has_its_current_entries_only() {
    for seed in seed(0)..seed(0) + 5 {
        let mut sim = cluster(seed, 4, Vec::new());
        sim.set(3, NETWORKS[0], "deleted", "10.0.0.1");
        sim.set(3, NETWORKS[0], "kept", "10.0.0.2");
        converge_within(&mut sim, CONVERGENCE, "before");
        sim.partition(|host| u8::from(host == 3));
        sim.run(secs(20));
        assert!(
            sim.hosts[0].as_ref().unwrap().view.is_empty(),
            "entries of a dead node are deleted"
        );
        sim.delete(3, NETWORKS[0], "deleted");
        sim.set(3, NETWORKS[0], "new", "10.0.0.3");
        sim.set(0, NETWORKS[0], "moved", "10.0.0.1");
        sim.run(secs(5));
        sim.heal();
        converge_within(&mut sim, CONVERGENCE, "after");
        assert_stable(&mut sim);
    }
}

/// Tombstones and the entries of failed nodes are both kept for 30 minutes. After a partition that long, another node may
/// still have an entry whose tombstone is gone. The owner then revokes it.
#[test]
fn an_entry_that_outlived_its_tombstone_is_revoked() {
    let mut sim = cluster(seed(1), 4, Vec::new());
    sim.set(3, NETWORKS[0], "stale", "10.0.0.1");
    sim.run(secs(2));
    let long = secs(30 * 60 + 6);
    sim.oracle.stale_allowed_until = Some(sim.now + long + CONVERGENCE);
    sim.partition(|host| u8::from(host == 3));
    sim.delete(3, NETWORKS[0], "stale");
    sim.run(long);
    sim.heal();
    converge_within(&mut sim, CONVERGENCE, "after half an hour");
    assert_stable(&mut sim);
}

/// A cluster in which each host has this many entries, after everything has arrived.
fn filled(hosts: usize, entries: usize, value: &str) -> Simulation {
    let mut sim = cluster(seed(1), hosts, Vec::new());
    for (host, entry) in (0..hosts).flat_map(|host| (0..entries).map(move |entry| (host, entry))) {
        sim.set(host, NETWORKS[0], &format!("{host}-{entry}"), value);
    }
    sim.run(secs(10));
    assert_eq!(find_difference(&sim), None);
    sim
}

#[test]
fn idle_hosts_send_no_more_with_more_entries() {
    let [few, many] = [1, 500].map(|entries| {
        let mut sim = filled(8, entries, "10.0.0.1");
        sim.loss = 0.0;
        sim.run(secs(10));
        let before = sim.sent;
        sim.run(secs(120));
        (sim.sent - before) / 8 / 120
    });
    assert!(
        few < 200 && many < 200,
        "{few} and {many} bytes each second"
    );
}

#[test]
fn a_host_that_was_cut_off_gets_only_what_it_has_missed() {
    let mut sim = filled(8, 500, "10.0.0.1");
    let filling = sim.sent;
    sim.oracle.stale_allowed_until = Some(sim.now + secs(40));
    sim.partition(|host| u8::from(host == 7));
    for host in 0..8 {
        sim.delete(host, NETWORKS[0], &format!("{host}-0"));
        sim.set(host, NETWORKS[0], &format!("{host}-new"), "10.0.0.2");
    }
    sim.run(secs(30));
    let before = sim.sent;
    sim.heal();
    converge_within(&mut sim, CONVERGENCE, "after 30 s");
    sim.run(secs(2));
    assert!(
        sim.sent - before < filling / 10,
        "{} of {filling} bytes",
        sim.sent - before
    );
}

/// A bulk sync has at most 20 MiB, and these values do not fit into datagrams either.
#[test]
fn a_host_joins_a_network_that_is_larger_than_a_frame() {
    let mut sim = filled(3, 80, &"x".repeat(100_000));
    sim.hosts.push(None);
    sim.side.push(0);
    sim.start_agent(3, &NETWORKS[..1]);
    converge_within(&mut sim, secs(5), "24 MB");
}

#[test]
fn entries_arrive_by_streams_where_all_datagrams_are_lost() {
    let mut sim = cluster(seed(1), 3, Vec::new());
    sim.loss = 1.0;
    sim.set(0, NETWORKS[0], "key", "10.0.0.1");
    converge_within(&mut sim, secs(70), "without UDP");
}

#[test]
fn a_cluster_forms_and_recovers_without_any_datagram() {
    // Docker's protocol needs several of its rounds of 30 s.
    for (classic, bound) in [(MIXES[0], secs(30)), (MIXES[1], secs(180))] {
        let mut sim = Simulation::new(seed(1), 6, Vec::new());
        sim.classic = classic;
        sim.loss = 1.0;
        for host in 0..6 {
            sim.start_agent(host, &[]);
            sim.run(secs(3));
            sim.join_network(host, NETWORKS[0]);
            sim.set(
                host,
                NETWORKS[0],
                &format!("ep{host}"),
                &format!("10.0.0.{host}"),
            );
        }
        converge_within(&mut sim, bound, "after the joins");
        assert_members(&sim, "after the joins");
        if bound == secs(30) {
            sim.run(secs(15));
            sim.set(0, NETWORKS[0], "pushed", "10.0.0.8");
            converge_within(&mut sim, secs(1), "a push between Pontoon's nodes");
        }

        sim.partition(|host| u8::from(host == 5));
        sim.crash(3);
        sim.run(secs(60));
        sim.set(5, NETWORKS[0], "late", "10.0.0.9");
        sim.heal();
        converge_within(&mut sim, bound, "after a crash and a partition");
    }
}
