//! The promises of a swarm's tunnel, in simulated time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::simulation::Site::{self, *};
use super::simulation::{Flaw, GOSSIP, VXLAN, World, address};
use crate::config::{NotDirect, PathKind, SwarmPeer};
use crate::esp::{self, Esp, IPV4, Marks};
use crate::esp_udp::put_header_back;
use crate::host_key::HostKey;
use crate::layout::UDP;
use crate::replay::FAR_AHEAD;

/// They include one for each delay of the links: 150, 1 and 30 ms.
const SEEDS: Range<u64> = 0..3;

/// Sends ten packets a second in both directions.
fn talk(world: &mut World, [a, b]: [usize; 2], seconds: usize) {
    for _ in 0..seconds * 10 {
        world.send(a, b, VXLAN, 100);
        world.send(b, a, VXLAN, 100);
        world.run(100);
    }
}

/// Waits for the packets on their way, and counts those that have arrived since the last call.
fn arrived(world: &mut World, hosts: [usize; 2]) -> [usize; 2] {
    world.run(400);
    hosts.map(|at| std::mem::take(&mut world.hosts[at].delivered).len())
}

/// Sends until a packet arrives, which has to be within `ms`.
#[track_caller]
fn assert_reaches(world: &mut World, [from, to]: [usize; 2], ms: u64) {
    world.hosts[to].delivered.clear();
    let end = world.ms + ms;
    while world.hosts[to].delivered.is_empty() {
        assert!(world.ms < end, "{:?}", world.path(from, to));
        world.send(from, to, VXLAN, 100);
        world.run(100);
    }
}

/// After five seconds of traffic, nothing is lost any more.
#[track_caller]
fn assert_recovers(world: &mut World, [a, b]: [usize; 2]) {
    talk(world, [a, b], 5);
    world.send(a, b, VXLAN, 101);
    world.send(b, a, VXLAN, 101);
    world.run(400);
    for at in [a, b] {
        let delivered = std::mem::take(&mut world.hosts[at].delivered);
        assert!(
            delivered.iter().any(|packet| packet.len() == 101),
            "{:?}",
            world.path(a, b)
        );
    }
}

fn expected(from: Site, to: Site) -> (PathKind, Option<NotDirect>) {
    let relayed = |why| (PathKind::Relayed, Some(why));
    match (from, to) {
        (UdpBlocked, _) => (PathKind::Tcp, Some(NotDirect::UdpBlocked)),
        (Relay, UdpBlocked) => (PathKind::Tcp, Some(NotDirect::PeerUdpBlocked)),
        (_, UdpBlocked) => relayed(NotDirect::PeerUdpBlocked),
        (Relay, _) | (_, Relay) | (Ipv6Only, Ipv6Only) => (PathKind::Direct, None),
        (Ipv6Only, _) | (_, Ipv6Only) => relayed(NotDirect::NoCommonFamily),
        (Symmetric, PortKeeping | Double | Symmetric) => relayed(NotDirect::SymmetricNat),
        (PortKeeping | Double, Symmetric) => relayed(NotDirect::PeerSymmetricNat),
        _ => (PathKind::Direct, None),
    }
}

#[test]
fn every_pair_of_sites_talks_at_once_and_finds_its_best_path() {
    let kinds = [
        Relay,
        Public,
        OneToOne,
        PortKeeping,
        Double,
        Symmetric,
        UdpBlocked,
        Ipv6Only,
    ];
    let sites = [kinds, kinds].concat();
    for seed in SEEDS {
        let world = &mut World::new(seed, &sites);
        for a in 0..kinds.len() {
            for b in kinds.len()..sites.len() {
                println!("{:?} to {:?}", sites[a], sites[b]);
                world.send(a, b, VXLAN, 100);
                world.run(600);
                assert_eq!(arrived(world, [a, b]), [0, 1]);
                talk(world, [a, b], 4);
                assert_eq!(world.path(a, b).kind, expected(sites[a], sites[b]).0);
                assert_eq!(arrived(world, [a, b]), [40; 2]);
                for (from, to) in [(a, b), (b, a)] {
                    let path = world.path(from, to);
                    assert_eq!(
                        (path.kind, path.why_not_direct),
                        expected(sites[from], sites[to])
                    );
                }
            }
        }
    }
}

#[test]
fn neighbours_use_their_lan_although_another_home_has_the_same_addresses() {
    let world = &mut World::new(0, &[Relay, Symmetric, Neighbour, Symmetric, Neighbour]);
    for (to, kind) in [
        (2, PathKind::Lan),
        (3, PathKind::Relayed),
        (4, PathKind::Relayed),
    ] {
        assert_recovers(world, [1, to]);
        assert_eq!(world.path(1, to).kind, kind);
    }
}

#[test]
fn keys_rotate_without_loss_after_a_simultaneous_start_and_expire_when_idle() {
    for seed in SEEDS {
        let world = &mut World::new(seed, &[Relay, PortKeeping, Double]);
        talk(world, [1, 2], 1100);
        assert_eq!(arrived(world, [1, 2]), [11_000; 2]);
        assert!(world.path(1, 2).key_age.unwrap() < Duration::from_secs(125));
        let member = world.swarm(1).nodes[&address(2)].member.clone();
        world.run(220_000);
        assert_eq!(world.path(1, 2), Default::default());
        assert!((0..8).all(|slot| member.contact().sessions.in_slot(slot).is_none()));
        assert_reaches(world, [1, 2], 1000);
    }
}

#[test]
fn a_lossy_link_costs_no_more_than_its_losses() {
    for seed in SEEDS {
        let world = &mut World::new(seed, &[Relay, PortKeeping, Double]);
        world.loss_percent = 3;
        talk(world, [1, 2], 400);
        assert!(arrived(world, [1, 2]).iter().all(|count| *count > 3820));
        assert_eq!(world.path(1, 2).kind, PathKind::Direct);
    }
}

#[test]
fn traffic_is_back_within_five_seconds() {
    for seed in SEEDS {
        for site in [PortKeeping, Symmetric, UdpBlocked] {
            let world = &mut World::new(seed, &[Relay, Relay, site, PortKeeping, site]);
            world.change_public_address(4);
            assert_reaches(world, [3, 4], 5000);
            assert_recovers(world, [2, 3]);
            world.change_public_address(2);
            assert_recovers(world, [2, 3]);
            let relay = usize::from(world.path(2, 3).relay == Some(address(1)));
            world.hosts[relay].esp = None;
            assert_recovers(world, [2, 3]);
            for restarted in [3, 1 - relay] {
                world.hosts[restarted].esp = None;
                world.configure(restarted);
                assert_recovers(world, [2, 3]);
            }
            talk(world, [2, 3], 50);
            assert_eq!(world.path(2, 3).kind, expected(site, PortKeeping).0);
        }
    }
}

#[test]
fn a_sender_notices_that_its_silent_receiver_has_restarted() {
    for seed in SEEDS {
        let world = &mut World::new(seed, &[Relay, Symmetric, Symmetric]);
        assert_recovers(world, [1, 2]);
        world.hosts[2].esp = None;
        world.configure(2);
        assert_reaches(world, [1, 2], 5000);
    }
}

#[test]
fn tcp_is_used_only_while_udp_is_blocked() {
    for seed in SEEDS {
        let world = &mut World::new(seed, &[Relay, PortKeeping, PortKeeping]);
        for kind in [PathKind::Direct, PathKind::Tcp, PathKind::Direct] {
            world.hosts[1].blocks_udp = kind == PathKind::Tcp;
            talk(world, [1, 2], 2);
            assert_recovers(world, [1, 2]);
            talk(world, [1, 2], 50);
            assert_eq!(world.path(1, 2).kind, kind);
        }
    }
}

#[test]
fn nodes_that_reach_each_other_need_no_relay() {
    let world = &mut World::new(0, &[Relay, PortKeeping, Neighbour, Double, Public]);
    assert_recovers(world, [1, 3]);
    world.hosts[0].esp = None;
    talk(world, [1, 3], 200);
    assert_eq!(arrived(world, [1, 3]), [2000; 2]);
    world.send(1, 2, GOSSIP, 100);
    world.send(1, 4, GOSSIP, 100);
    world.run(100);
    assert_eq!(arrived(world, [2, 4]), [1; 2]);
}

#[test]
fn a_relay_that_reaches_both_is_found_outside_the_home_relays() {
    for pair in [[10, 11], [11, 10]] {
        let world = &mut World::new(2, &[&[Relay; 10][..], &[Symmetric; 2]].concat());
        world.cuts = (0..9).map(|relay| [10, relay]).collect();
        world.run(60_000);
        assert_reaches(world, pair, 12_000);
        assert_recovers(world, pair);
        talk(world, pair, 60);
        assert_eq!(arrived(world, pair), [600; 2]);
        assert_eq!(world.path(10, 11).relay, Some(address(9)));
    }
}

#[test]
fn a_changed_configuration_shuts_out_at_once() {
    type Change = fn(&mut crate::config::Swarm);
    let remove: Change = |config| config.peers.retain(|peer| peer.address != address(1));
    let stop_relaying: Change = |config| config.relay_rank = None;
    let harmless: Change = |config| config.peers.reverse();
    for (at, change, count) in [
        (2, remove, 0),
        (0, remove, 0),
        (0, stop_relaying, 0),
        (2, harmless, 100),
    ] {
        let world = &mut World::new(1, &[Relay, Symmetric, Symmetric]);
        assert_recovers(world, [1, 2]);
        change(&mut world.hosts[at].config);
        world.configure(at);
        talk(world, [1, 2], 10);
        assert_eq!(arrived(world, [1, 2]), [count; 2]);
    }
}

#[test]
fn a_relay_reads_nothing_and_recorded_packets_are_useless() {
    let world = &mut World::new(2, &[Relay, Symmetric, Symmetric]);
    assert_recovers(world, [1, 2]);
    let relay = &world.hosts[0];
    assert!(relay.delivered.is_empty());
    assert!(
        !relay
            .received
            .iter()
            .any(|seen| seen.data.windows(8).any(|part| part == [b'x'; 8]))
    );
    for restarts in [false, true] {
        if restarts {
            world.hosts[2].esp = None;
            world.configure(2);
        }
        for datagram in world.hosts[2].received.clone() {
            world.deliver(2, datagram);
        }
        assert_eq!(arrived(world, [1, 2]), [0; 2]);
        assert_recovers(world, [1, 2]);
    }
}

#[test]
fn a_successor_loses_no_packet_and_accepts_none_twice() {
    for seed in SEEDS {
        let world = &mut World::new(seed, &[Relay, Symmetric, Symmetric]);
        for at in 0..3 {
            talk(world, [1, 2], 3);
            let saved = world.swarm(at).save(world.now()).unwrap();
            world.hosts[at].esp = None;
            world.configure(at);
            world.swarm(at).restore(world.now(), &saved).unwrap();
            for datagram in world.hosts[at].received.clone() {
                world.deliver(at, datagram);
            }
        }
        talk(world, [1, 2], 3);
        assert_eq!(arrived(world, [1, 2]), [120; 2]);
    }
}

#[test]
fn long_packets_arrive_and_the_mtu_follows_the_path() {
    for (seed, site) in SEEDS.zip([PortKeeping, Ipv6Only].into_iter().cycle()) {
        let world = &mut World::new(seed, &[Relay, site, site]);
        let assert_arrives = |world: &mut World| {
            arrived(world, [1, 2]);
            world.send(1, 2, VXLAN, 4020);
            world.run(1000);
            let data = world.hosts[2].delivered.iter().map(|part| part.len() - 20);
            assert_eq!(data.sum::<usize>(), 4000);
        };
        world.mtu = 1280;
        assert_arrives(world);
        for (mtu, seconds) in [(1280, 10), (1500, 310), (1420, 15), (1000, 15)] {
            world.mtu = mtu.into();
            talk(world, [1, 2], seconds);
            assert_eq!(world.path(1, 2).mtu, Some(mtu));
            assert_arrives(world);
        }
    }
}

#[test]
fn a_worker_that_gossips_with_a_thousand_nodes_stays_under_three_kilobytes_a_second() {
    for (seed, site) in [(0, PortKeeping), (2, PortKeeping), (0, Relay)] {
        let world = &mut World::new(seed, &[&[Relay; 3][..], &[site; 61]].concat());
        let peers = &mut world.hosts[63].config.peers;
        for at in peers.len()..1000 {
            peers.push(SwarmPeer {
                address: address(at),
                ..peers[3].clone()
            });
        }
        world.configure(63);
        world.hosts[63].bytes = 0;
        // Each second it probes a node that it has never met, and another one probes it.
        for second in 0..30 {
            let pairs = [(63, 3 + second), (33 + second, 63)];
            pairs
                .iter()
                .for_each(|(from, to)| world.send(*from, *to, GOSSIP, 130));
            world.run(950);
            pairs
                .iter()
                .for_each(|(to, from)| world.send(*from, *to, GOSSIP, 100));
            world.run(50);
        }
        world.run(1000);
        assert_eq!(world.hosts[63].delivered.len(), 60);
        let gossiping = std::mem::take(&mut world.hosts[63].bytes) / 30;
        world.run(60_000);
        let silent = world.hosts[63].bytes / 60;
        println!("{gossiping} and {silent} bytes a second");
        assert!(gossiping < 3000 && silent < 600);
    }
}

#[test]
fn a_dead_node_holds_up_no_other_and_the_search_for_it_ends() {
    let world = &mut World::new(2, &[Relay, Relay, Relay, Symmetric, Public]);
    world.hosts[4].esp = None;
    world.send(3, 0, GOSSIP, 100);
    (0..2000).for_each(|_| world.send(3, 4, VXLAN, 100));
    assert_eq!(arrived(world, [0, 4]), [1, 0]);
    talk(world, [3, 4], 40);
    assert_eq!(world.path(3, 4).kind, PathKind::Unreachable);
    world.run(45_000);
    world.hosts[4].bytes = 0;
    world.run(30_000);
    assert_eq!(world.hosts[4].bytes, 0);
}

#[test]
fn retries_do_not_keep_a_slow_relay_overloaded() {
    for stall_ms in [3000, 6000, 15_000] {
        let world = &mut World::new(2, &[&[Relay][..], &[Symmetric; 12]].concat());
        for at in 1..=12 {
            world.hosts[at].config.probed = (1..=12).map(address).collect();
            world.configure(at);
        }
        world.run(20_000);
        world.hosts[0].pace_ms = Some(u64::MAX);
        world.run(stall_ms);
        world.hosts[0].pace_ms = Some(3);
        world.run(60_000);
        assert!(world.hosts[0].backlog.len() < 300);
        assert_reaches(world, [1, 2], 2000);
    }
}

#[test]
fn recorded_messages_from_forged_addresses_are_hardly_answered() {
    for restarts in [false, true] {
        let world = &mut World::new(1, &[Relay, Public]);
        let recorded = world.hosts[0].received.clone();
        world.hosts[1].esp = None;
        if restarts {
            world.hosts[0].esp = None;
            world.configure(0);
        }
        world.hosts[1].received.clear();
        for (port, mut datagram) in (1..2000).zip(recorded.into_iter().cycle()) {
            datagram.from.set_port(port);
            world.deliver(0, datagram);
        }
        world.run(1000);
        let reflected = world.hosts[1].received.len();
        assert!(reflected < 100, "{reflected}");
    }
}

#[test]
fn a_node_whose_numbers_go_back_is_heard_again() {
    for gap in [FAR_AHEAD / 2, FAR_AHEAD * 2] {
        let world = &mut World::new(2, &[Relay, Symmetric, Symmetric]);
        let peers = world.swarm(1).peers();
        for peer in peers.values() {
            peer.next.fetch_add(gap, Ordering::Relaxed);
        }
        assert_recovers(world, [1, 2]);
        for peer in peers.values() {
            peer.next.fetch_sub(gap, Ordering::Relaxed);
        }
        world.change_public_address(1);
        talk(world, [1, 2], 5);
        assert_recovers(world, [1, 2]);
    }
}

#[test]
fn a_node_that_is_restored_with_its_memory_repeats_no_nonce() {
    let world = &mut World::new(1, &[Relay, Public]);
    assert_recovers(world, [1, 0]);
    let peer = world.swarm(1).peers()[&address(0)].clone();
    let snapshot = peer.next.load(Ordering::Relaxed);
    world.hosts[0].received.clear();
    for _ in 0..2 {
        peer.next.store(snapshot, Ordering::Relaxed);
        (0..50).for_each(|_| world.send(1, 0, VXLAN, 500));
    }
    world.run(10);
    let mut numbers = BTreeSet::new();
    // All packets have the same text, so two are equal here if their nonces are.
    let mut texts = BTreeSet::new();
    for datagram in &world.hosts[0].received {
        if datagram.data.len() == Esp::sealed_len(480) {
            numbers.insert(esp::number(&datagram.data));
            texts.insert(&datagram.data[16..48]);
        }
    }
    assert!(numbers.len() < 60, "{}", numbers.len());
    assert_eq!(texts.len(), 100);
}

#[test]
fn forged_repeated_and_unknown_packets_are_dropped_and_counted() {
    let world = &mut World::new(1, &[Relay, Public]);
    assert_recovers(world, [1, 0]);
    let dropped = |world: &World, reason: &str| {
        let status = world.swarm(0).status(world.now()).remove(0);
        status.dropped.get(reason).copied().unwrap_or(0)
    };
    world.send(1, 0, VXLAN, 500);
    assert_eq!(arrived(world, [0, 1]), [1, 0]);
    let mut received = world.hosts[0].received.iter();
    let data = received.rfind(|datagram| datagram.data.len() == Esp::sealed_len(480));
    let data = data.unwrap().clone();
    let mut forged = data.clone();
    forged.data[20] ^= 1;
    let mut later_format = data.clone();
    later_format.data[8] |= 0xc0;

    // The lasting key has no forward secrecy, and so carries no data.
    let swarm = world.swarm(1);
    let node = &swarm.nodes[&address(0)];
    let keys = node.member.lasting(&swarm.key, &swarm.prologue).unwrap();
    let number = node.peer.next_number(&swarm.counters).unwrap();
    let mut under_lasting_key = data.clone();
    let sealer = &keys.ciphers.sealer;
    let sealed = sealer.seal(number, &[0; 480], UDP, &mut under_lasting_key.data);
    sealed.unwrap();

    for (datagram, reason) in [
        (data, "repeated"),
        (forged, "forged"),
        (later_format, "unknown key"),
        (under_lasting_key, "forged"),
    ] {
        let before = dropped(world, reason);
        world.deliver(0, datagram);
        assert_eq!(dropped(world, reason), before + 1, "{reason}");
    }
    assert_eq!(arrived(world, [0, 1]), [0; 2]);
}

#[test]
fn a_member_sends_only_from_its_own_address_to_that_of_its_peer() {
    let world = &mut World::new(1, &[Relay, Public, Public]);
    assert_recovers(world, [1, 0]);
    for (from, to, count) in [(1, 0, 1), (2, 0, 0), (1, 2, 0)] {
        let mut packet = [0; 40];
        put_header_back(&mut packet, 20..40, UDP, address(from), address(to));
        let swarm = world.swarm(1);
        let session = swarm.way(address(0)).unwrap().session;
        let peer = &swarm.nodes[&address(0)].peer;
        let marks = Marks {
            is_relayed: false,
            slot: session.terms.peer_slot,
        };
        let nonce = (peer.next_number(&swarm.counters).unwrap(), marks.over(0));
        let mut datagram = world.hosts[0].received[0].clone();
        datagram.data.resize(Esp::sealed_len(packet.len()), 0);
        let key = &session.ciphers.sealer;
        key.seal_salted(nonce, &packet, IPV4, &mut datagram.data);
        world.deliver(0, datagram);
        assert_eq!(arrived(world, [0, 1]), [count, 0]);
    }
}

#[test]
fn a_narrow_path_loses_nothing_while_it_is_measured_again() {
    let world = &mut World::new(1, &[Relay, Public]);
    world.mtu = 1000;
    talk(world, [0, 1], 290);
    arrived(world, [0, 1]);
    for _ in 0..200 {
        world.send(0, 1, VXLAN, 1100);
        world.run(100);
    }
    assert_eq!(arrived(world, [0, 1]), [0, 2 * 200]);
}

#[test]
fn a_relay_answers_from_the_address_at_which_it_is_reached() {
    let world = &mut World::new(1, &[Relay, Symmetric, Symmetric]);
    world.hosts[0].addresses.insert(0, [198, 18, 0, 2].into());
    world.change_public_address(1);
    assert_recovers(world, [1, 2]);
    assert_eq!(world.path(1, 2).kind, PathKind::Relayed);
}

#[test]
fn a_path_to_a_former_tcp_port_is_given_up_at_once() {
    let world = &mut World::new(1, &[Relay, UdpBlocked]);
    assert_recovers(world, [0, 1]);
    for at in [0, 1] {
        world.hosts[at].config.tcp_port = 443;
        world.configure(at);
        assert_eq!(world.path(at, 1 - at).kind, PathKind::Unreachable);
    }
}

#[test]
fn a_poor_path_is_left_until_it_has_recovered() {
    for flaw in [
        Flaw::DelayMs(50),
        Flaw::LossPercent(25),
        Flaw::Mtu(400),
        Flaw::BytesPerMs(250),
    ] {
        for (sites, best) in [
            ([Relay, Public, Public], PathKind::Direct),
            ([Relay, Symmetric, Neighbour], PathKind::Lan),
        ] {
            let world = &mut World::new(1, &sites);
            world.flaw = Some(flaw);
            talk(world, [1, 2], 15);
            for _ in 0..200 {
                assert_eq!(
                    world.path(1, 2).why_not_direct,
                    Some(NotDirect::PoorPath),
                    "{flaw:?}"
                );
                talk(world, [1, 2], 1);
            }
            world.flaw = Some(Flaw::DelayMs(2));
            talk(world, [1, 2], 70);
            assert_eq!(world.path(1, 2).kind, best, "{flaw:?}");
        }
    }
}

#[test]
fn a_path_that_passes_only_small_packets_is_left_for_tcp_until_it_has_recovered() {
    for (sites, pair) in [
        (&[Relay, PortKeeping][..], [0, 1]),
        (&[Relay, PortKeeping, PortKeeping], [1, 2]),
    ] {
        let world = &mut World::new(1, sites);
        talk(world, pair, 10);
        world.mtu = 400;
        talk(world, pair, 45);
        for _ in 0..40 {
            talk(world, pair, 10);
            arrived(world, pair);
            for [from, to] in [pair, [pair[1], pair[0]]] {
                world.send(from, to, VXLAN, 1000);
            }
            world.run(500);
            assert_eq!(arrived(world, pair), [1; 2], "{sites:?}");
        }
        world.mtu = 1500;
        talk(world, pair, 90);
        assert_eq!(world.path(pair[0], pair[1]).kind, PathKind::Direct);
    }
}

#[test]
fn an_excluded_interface_carries_no_path() {
    let world = &mut World::new(1, &[Relay, Relay]);
    let mut local = crate::local::Local::clone(&world.swarm(0).local().load());
    for excluded in world.hosts[0].addresses.clone() {
        local.excluded = vec![excluded];
        world.swarm(0).local().store(local.clone().into());
        assert_recovers(world, [0, 1]);
        for at in [0, 1] {
            let endpoint = world.swarm(at).status(world.now())[0].endpoint.unwrap();
            assert_ne!(endpoint.is_ipv4(), excluded.is_ipv4());
        }
    }
}

#[test]
fn a_new_static_key_loses_no_packet_and_shuts_out_the_former_one() {
    let key = HostKey::from([99; 32]);
    for (seed, has_new_key) in [(0, true), (1, true), (2, true), (1, false)] {
        let world = &mut World::new(seed, &[Relay, Symmetric, Symmetric]);
        assert_recovers(world, [1, 2]);
        if has_new_key {
            world.hosts[1].config.key = key.clone();
        }
        for at in 0..3 {
            world.hosts[at].config.peers[1].public_key = key.public().unwrap();
            world.configure(at);
            talk(world, [1, 2], 1);
        }
        talk(world, [1, 2], 25);
        assert_eq!(arrived(world, [1, 2]) == [280; 2], has_new_key);
        talk(world, [1, 2], 1);
        assert_eq!(arrived(world, [1, 2]), [10 * usize::from(has_new_key); 2]);
    }
}

#[test]
fn a_key_is_replaced_after_64_gibibytes() {
    let world = &mut World::new(1, &[Relay, Public]);
    assert_recovers(world, [0, 1]);
    let session = |world: &World| world.swarm(0).way(address(1)).unwrap().session;
    let first = session(world);
    for (bytes, is_kept) in [(63 << 30, true), (1 << 30, false)] {
        first.count_sent(bytes);
        talk(world, [0, 1], 1);
        assert_eq!(session(world).terms.id == first.terms.id, is_kept);
    }
    assert_eq!(arrived(world, [0, 1]), [20; 2]);
}
