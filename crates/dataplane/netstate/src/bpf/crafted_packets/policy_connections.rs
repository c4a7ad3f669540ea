//! The policy filter's conntrack, with the container and the rules of [`super::policy_filter`].

use super::packets::{ACK, ETHERNET, FIN, RST, SYN, TCP, icmp, patched, tcp, udp};
use super::policy_filter::{CLIENT_PORT, FOLLOW, Filter, OWN, SERVER_PORT, endpoint, parties};
use super::run::within;
use crate::bpf::connections::{ENDPOINT_QUOTA, HOST, HOST_QUOTA, IDLE};
use crate::bpf::sys::now;
use crate::report::{Fault, PROBE_TOS};
use crate::row::{FilterMode, FilteredEndpoint, PolicyFilter};
use crate::sock_diag::{Ends, Role};

const SERVER: Role = Role {
    is_server: true,
    is_answered: true,
    is_marked: false,
};

/// Segments between a port of the friend and the container's port 80.
impl Filter {
    fn request(&self, port: u16, flags: u8) -> bool {
        let [own, friend, ..] = parties(false);
        self.lets_in(&tcp(friend, port, own, 80, flags))
    }

    fn reply(&self, port: u16, flags: u8) -> bool {
        let [own, friend, ..] = parties(false);
        self.lets_out(&tcp(own, 80, friend, port, flags))
    }

    fn connect(&self, port: u16) -> bool {
        self.request(port, SYN) && self.reply(port, SYN | ACK) && self.request(port, ACK)
    }

    fn count(&self) -> u64 {
        self.maps.connections.count(OWN).unwrap()
    }

    fn set_count(&self, endpoint: u64, count: u64) {
        let usage = &self.maps.connections.usage;
        usage
            .set(&endpoint.to_ne_bytes(), &count.to_ne_bytes())
            .unwrap();
    }
}

#[lab::test(quick)]
fn a_segment_without_syn_opens_nothing() {
    let mut filter = Filter::new(FilteredEndpoint {
        outgoing: None,
        ..endpoint()
    });
    for [own, _, _, stranger] in [false, true].map(parties) {
        for flags in [ACK, SYN | ACK, FIN | ACK, RST, 0] {
            assert!(!filter.lets_in(&tcp(stranger, 80, own, CLIENT_PORT, flags)));
        }
        // The container may send anything, but gets only an RST back.
        let passed = within(FOLLOW, || {
            assert!(filter.lets_out(&tcp(own, CLIENT_PORT, stranger, 80, ACK)));
            [ACK, RST].map(|flags| filter.lets_in(&tcp(stranger, 80, own, CLIENT_PORT, flags)))
        });
        assert_eq!(passed, [false, true]);
        assert_eq!(filter.faults(), [Fault::NoConnection]);
    }
    assert_eq!(filter.count(), 0);
}

#[lab::test(quick)]
fn neither_icmp_nor_a_syn_in_the_other_direction_turns_a_flow_round() {
    let mut filter = Filter::new(FilteredEndpoint {
        outgoing: None,
        ..endpoint()
    });
    let [own, _, _, stranger] = parties(false);
    for (sent, received) in [(3, 3), (0, 8)] {
        assert!(filter.lets_out(&icmp(own, stranger, sent, &[])));
        assert!(!filter.lets_in(&icmp(stranger, own, received, &[])));
    }
    assert!(filter.connect(1) && filter.reply(1, SYN));
    filter.maps.take_flows().unwrap();
    assert!(filter.request(1, FIN | ACK));
    assert!(filter.maps.take_flows().unwrap().flows[0].is_incoming);
}

#[lab::test(quick)]
fn a_connection_frees_its_entry_when_both_sides_have_closed_it() {
    let filter = Filter::new(endpoint());
    assert!(filter.connect(1) && filter.request(1, FIN | ACK) && filter.reply(1, ACK));
    assert_eq!(filter.count(), 1);
    assert!(filter.reply(1, FIN | ACK) && filter.request(1, ACK));
    assert!(filter.reply(1, FIN | ACK), "a retransmission");
    assert_eq!(filter.count(), 0);

    assert!(filter.connect(1) && filter.request(1, RST) && filter.reply(1, ACK));
    assert_eq!(filter.count(), 0);
    assert!(filter.request(1, ACK), "the RST was not the client's");
    let [own, friend, ..] = parties(false);
    let outside_the_window = patched(&tcp(friend, 1, own, 80, RST), 24, &[0x80]);
    assert!(filter.lets_in(&outside_the_window));
    assert_eq!(filter.count(), 1);
}

#[lab::test(quick)]
fn a_full_table_refuses_new_connections_and_keeps_the_open_ones() {
    let mut filter = Filter::new(endpoint());
    filter.set_count(OWN, ENDPOINT_QUOTA - 1);
    // Handshakes that are not completed take none of the last entries.
    assert!(filter.request(1, SYN) && filter.reply(1, SYN | ACK));
    assert!(filter.request(1, 0));
    assert!(filter.connect(2));
    assert!(!filter.request(1, ACK));
    assert!(!filter.request(3, SYN));
    assert_eq!(filter.faults(), [Fault::TableFull]);
    assert!(filter.reply(2, ACK) && filter.reply(2, RST));
    assert!(filter.connect(3));

    filter.set_count(HOST, HOST_QUOTA / 4 * 3);
    filter.set_count(OWN, 1000);
    assert!(!filter.request(4, SYN));
    filter.set_count(OWN, 10);
    assert!(filter.connect(4), "others cannot take the whole table");

    let audited = Filter::new(FilteredEndpoint {
        mode: FilterMode::Audit,
        ..endpoint()
    });
    audited.set_count(OWN, ENDPOINT_QUOTA);
    assert!(audited.connect(1));
}

#[lab::test(quick)]
fn a_sweep_keeps_only_tcp_connections_with_a_socket() {
    let mut filter = Filter::new(endpoint());
    let [own, friend, ..] = parties(false);
    assert!(filter.connect(1) && filter.connect(2) && filter.request(3, SYN));
    assert!(filter.request(1, SYN), "a late duplicate");
    assert!(filter.lets_in(&udp(friend, 4, own, 53)));
    assert_eq!(filter.count(), 4);
    let later = now() + 2 * IDLE;
    filter.maps.connections.sweep(later).unwrap();
    assert_eq!(filter.count(), 2);
    assert!(!filter.lets_out(&udp(own, 53, friend, 4)));

    let ends = Ends {
        protocol: TCP,
        own: (own.ip, 80).into(),
        peer: (friend.ip, 1).into(),
    };
    filter
        .maps
        .connections
        .retain(OWN, &[(ends, SERVER)].into(), later)
        .unwrap();
    assert_eq!(
        [1, 2, 3].map(|port| filter.reply(port, ACK)),
        [true, false, false]
    );

    filter.remove(&PolicyFilter::Endpoint(endpoint()));
    filter.maps.connections.sweep(later + IDLE).unwrap();
    assert_eq!(filter.maps.connections.count(HOST).unwrap(), 0);
}

#[lab::test(quick)]
fn an_older_connection_is_judged_in_the_direction_of_its_socket() {
    let filter = Filter::new(endpoint());
    for [own, friend, server, _] in [false, true].map(parties) {
        // In the other direction, the second connection would be allowed.
        for (peer, is_allowed) in [(friend, true), (server, false)] {
            let ends = Ends {
                protocol: TCP,
                own: (own.ip, 80).into(),
                peer: (peer.ip, SERVER_PORT).into(),
            };
            filter
                .maps
                .connections
                .adopt(OWN, &[(ends, SERVER)].into())
                .unwrap();
            assert_eq!(
                filter.lets_out(&tcp(own, 80, peer, SERVER_PORT, ACK)),
                is_allowed
            );
            assert_eq!(
                filter.lets_in(&tcp(peer, SERVER_PORT, own, 80, ACK)),
                is_allowed
            );
        }
    }
}

#[lab::test(quick)]
fn flows_tell_answers_refusals_and_probes() {
    let mut filter = Filter::new(endpoint());
    let [own, friend, ..] = parties(false);
    assert!(filter.connect(1) && filter.reply(1, RST));
    assert!(filter.request(2, SYN) && filter.reply(2, RST | ACK));
    assert!(filter.lets_in(&patched(&tcp(friend, 3, own, 80, SYN), 1, &[PROBE_TOS])));
    assert!(filter.reply(3, SYN | ACK));
    let datagram = udp(friend, 4, own, 53);
    assert!(filter.lets_in(&datagram));
    assert!(filter.lets_out(&icmp(own, friend, 3, &datagram[ETHERNET..])));

    let flows = filter.maps.take_flows().unwrap().flows;
    let mut counts: Vec<_> = flows
        .iter()
        .map(|f| (f.port, f.is_probe, [f.connections, f.answered, f.refused]))
        .collect();
    counts.sort_unstable();
    assert_eq!(
        counts,
        [
            (53, false, [1, 0, 1]),
            (80, false, [2, 1, 1]),
            (80, true, [1, 1, 0])
        ]
    );
}
