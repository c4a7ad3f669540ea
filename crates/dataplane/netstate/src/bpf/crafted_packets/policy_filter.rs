//! The policy filter of one container.
//!
//! Its rules admit a friend to TCP port 80 and UDP port 53. They let the container ping a server,
//! and reach that server's port 50051.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::time::Duration;

use super::packets::{
    ACK, ETHERNET, Party, SYN, TCP, UDP, arp_request, datagram, ethernet, fragment, icmp, ip,
    patched, tcp, tcp_header, udp,
};
use super::run::{DROP, NEXT, outcome, run, try_run, within};
use crate::bpf::policy_filter::{Entries, PolicyFilters, endpoint_entry, entries};
use crate::bpf::{NameGrant, ResolvedAddresses};
use crate::report::{Fault, SeenFlow};
use crate::row::{FilterMode, FilteredEndpoint, Ns, PolicyFilter, Ports, Proof};
use crate::rtnetlink::link::LOOPBACK;

// The ids in the maps.
const NETNS: u64 = 1;
const NETWORK: u64 = 2;
pub const OWN: u64 = 3;
const FRIEND: u64 = 4;
const FRIENDS: u64 = 5;
const INCOMING: u64 = 6;
const OUTGOING: u64 = 7;

/// Both ports are ephemeral, so only the filter's conntrack can tell which packet is a reply.
pub const CLIENT_PORT: u16 = 40000;
pub const SERVER_PORT: u16 = 50051;
/// `RECHECK` and `FOLLOW` in C.
const RECHECK: Duration = Duration::from_millis(100);
pub const FOLLOW: Duration = Duration::from_secs(2);

/// Returns the container, the friend, the server and a stranger.
pub fn parties(v6: bool) -> [Party; 4] {
    [1, 2, 3, 4].map(|number| Party::container(number, v6))
}

pub fn endpoint() -> FilteredEndpoint {
    let [own, ..] = parties(false);
    let [own_v6, ..] = parties(true);
    FilteredEndpoint {
        ns: Ns::Host,
        link: "lo".into(),
        container: None,
        virtual_ips: Vec::new(),
        id: OWN,
        network: NETWORK,
        mac: own.mac,
        addresses: vec![own.ip, own_v6.ip],
        stamp: None,
        incoming: Some(INCOMING),
        outgoing: Some(OUTGOING),
        mode: FilterMode::Enforce,
        source_mode: FilterMode::Enforce,
    }
}

fn incoming_rules() -> PolicyFilter {
    let ports = [Ports::Range(TCP, 80, 80), Ports::Range(UDP, 53, 53)];
    PolicyFilter::Rules {
        id: INCOMING,
        subnets: [].into(),
        groups: [(FRIENDS, ports.into())].into(),
    }
}

fn address_rules(id: u64, party: Party, ports: &[Ports]) -> PolicyFilter {
    PolicyFilter::Rules {
        id,
        subnets: [(party.ip.into(), ports.iter().copied().collect())].into(),
        groups: [].into(),
    }
}

fn member(friend: Party, proof: Proof) -> PolicyFilter {
    PolicyFilter::Member {
        network: NETWORK,
        address: friend.ip,
        id: FRIEND,
        group: FRIENDS,
        proof,
    }
}

fn entries_of(row: &PolicyFilter) -> Entries {
    match row {
        PolicyFilter::Endpoint(endpoint) => endpoint_entry(endpoint, NETNS, LOOPBACK),
        other => entries(other),
    }
}

pub struct Filter {
    pub maps: PolicyFilters,
    incoming: OwnedFd,
    outgoing: OwnedFd,
}

impl Filter {
    pub fn new(endpoint: FilteredEndpoint) -> Self {
        let mut maps = PolicyFilters::start(None).unwrap();
        let programs = maps.programs(NETNS).unwrap().each_ref();
        let [incoming, outgoing] = programs.map(|program| program.fd.try_clone().unwrap());
        let filter = Self {
            maps,
            incoming,
            outgoing,
        };
        filter.maps.connections.adopt(OWN, &[].into()).unwrap();
        filter.add(&PolicyFilter::Endpoint(endpoint));
        filter.add(&incoming_rules());
        let ports = [
            Ports::Range(TCP, SERVER_PORT, SERVER_PORT),
            Ports::Range(UDP, SERVER_PORT, SERVER_PORT),
            Ports::Range(1, 0, 0),
        ];
        for [_, friend, server, _] in [false, true].map(parties) {
            filter.add(&member(friend, Proof::Mac(friend.mac)));
            filter.add(&address_rules(OUTGOING, server, &ports));
        }
        filter
    }

    fn add(&self, row: &PolicyFilter) {
        self.maps.change(&Entries::new(), &entries_of(row)).unwrap();
    }

    pub fn remove(&self, row: &PolicyFilter) {
        self.maps.change(&entries_of(row), &Entries::new()).unwrap();
    }

    pub fn lets_in(&self, frame: &[u8]) -> bool {
        passes(&self.incoming, frame)
    }

    pub fn lets_out(&self, frame: &[u8]) -> bool {
        passes(&self.outgoing, frame)
    }

    /// Returns the drop reasons since the last call, without repetitions.
    pub fn faults(&mut self) -> Vec<Fault> {
        let flows = self.maps.take_flows().unwrap().flows;
        let mut faults: Vec<_> = flows.iter().filter_map(|flow| flow.fault).collect();
        faults.dedup();
        faults
    }
}

fn passes(program: &OwnedFd, frame: &[u8]) -> bool {
    match run(program, 0, frame).verdict {
        NEXT => true,
        DROP => false,
        other => panic!("unexpected verdict {other}"),
    }
}

#[lab::test(quick)]
fn a_connection_needs_a_rule_for_its_peer_protocol_and_port() {
    let mut filter = Filter::new(endpoint());
    for [own, friend, server, stranger] in [false, true].map(parties) {
        assert!(filter.lets_in(&tcp(friend, CLIENT_PORT, own, 80, SYN)));
        assert!(!filter.lets_in(&tcp(friend, CLIENT_PORT, own, 81, SYN)));
        assert!(!filter.lets_in(&udp(friend, CLIENT_PORT, own, 80)));
        assert!(!filter.lets_in(&tcp(stranger, CLIENT_PORT, own, 80, SYN)));
        assert!(filter.lets_out(&tcp(own, CLIENT_PORT, server, SERVER_PORT, SYN)));
        assert!(!filter.lets_out(&tcp(own, CLIENT_PORT, server, 80, SYN)));
        assert!(!filter.lets_out(&tcp(own, CLIENT_PORT, stranger, SERVER_PORT, SYN)));
        assert_eq!(filter.faults(), [Fault::NoRule]);
    }
}

#[lab::test(quick)]
fn a_connection_outlives_the_record_of_its_name_but_not_the_rule() {
    let filter = Filter::new(endpoint());
    let resolved = ResolvedAddresses::open(filter.maps.resolved_map().unwrap()).unwrap();
    let [own, _, _, outside] = parties(false);
    let rule = |pattern: u64| PolicyFilter::Rules {
        id: OUTGOING,
        subnets: [].into(),
        groups: [(pattern, [Ports::Range(TCP, 443, 443)].into())].into(),
    };
    let resolve = |seconds| {
        let expires = ResolvedAddresses::now() + Duration::from_secs(seconds);
        let grants = [20, 21].map(|pattern| NameGrant { pattern, expires });
        resolved.set(OWN, outside.ip, &grants).unwrap();
    };
    let sends = |port, flags| {
        std::thread::sleep(2 * RECHECK);
        filter.lets_out(&tcp(own, port, outside, 443, flags))
    };
    filter.add(&rule(21));
    resolve(600);
    assert!(sends(CLIENT_PORT, SYN));
    assert!(filter.lets_in(&tcp(outside, 443, own, CLIENT_PORT, SYN | ACK)));
    resolve(0);
    assert!(sends(CLIENT_PORT, ACK));
    assert!(!sends(CLIENT_PORT + 1, SYN));
    // A rule that is newer than the connection also applies to the expired record.
    filter.add(&rule(20));
    filter.remove(&rule(21));
    assert!(sends(CLIENT_PORT, ACK));
    filter.remove(&rule(20));
    assert!(!sends(CLIENT_PORT, ACK));
}

#[lab::test(quick)]
fn replies_pass_only_after_their_request() {
    let filter = Filter::new(endpoint());
    for (v6, echo, echo_reply) in [(false, 8, 0), (true, 128, 129)] {
        let [own, friend, server, _] = parties(v6);
        for (request, reply) in [
            (
                tcp(own, CLIENT_PORT, server, SERVER_PORT, SYN),
                tcp(server, SERVER_PORT, own, CLIENT_PORT, SYN | ACK),
            ),
            (
                udp(own, CLIENT_PORT, server, SERVER_PORT),
                udp(server, SERVER_PORT, own, CLIENT_PORT),
            ),
            (
                icmp(own, server, echo, &[]),
                icmp(server, own, echo_reply, &[]),
            ),
        ] {
            assert!(!filter.lets_in(&reply));
            assert!(filter.lets_out(&request));
            assert!(filter.lets_in(&reply));
        }
        // A request in the other direction is no reply, even with the same ports.
        assert!(!filter.lets_in(&tcp(server, SERVER_PORT, own, CLIENT_PORT, SYN)));
        assert!(!filter.lets_in(&icmp(server, own, echo, &[])));

        let reply = udp(own, 53, friend, CLIENT_PORT);
        assert!(!filter.lets_out(&reply));
        assert!(filter.lets_in(&udp(friend, CLIENT_PORT, own, 53)));
        assert!(filter.lets_out(&reply));
    }
}

#[lab::test(quick)]
fn a_connection_is_counted_and_ends_with_its_rule() {
    let mut filter = Filter::new(endpoint());
    let [own, friend, server, _] = parties(false);
    let data = [tcp_header(CLIENT_PORT, 80, ACK), vec![0; 100]];
    let data = ip(friend, own, TCP, &data.concat());
    assert!(filter.lets_in(&tcp(friend, CLIENT_PORT, own, 80, SYN)));
    assert!(filter.lets_out(&tcp(own, 80, friend, CLIENT_PORT, SYN | ACK)));
    assert!(filter.lets_in(&data));
    let expected = SeenFlow {
        endpoint: OWN,
        member: Some(FRIEND),
        peer: friend.ip,
        protocol: TCP,
        port: 80,
        is_incoming: true,
        fault: None,
        is_dropped: false,
        connections: 1,
        answered: 1,
        refused: 0,
        is_probe: false,
        received_bytes: 40 + 140,
        sent_bytes: 40,
    };
    assert_eq!(filter.maps.take_flows().unwrap().flows, [expected]);

    filter.remove(&incoming_rules());
    std::thread::sleep(2 * RECHECK);
    assert!(!filter.lets_in(&data));

    // A link without an entry passes nothing.
    filter.remove(&PolicyFilter::Endpoint(endpoint()));
    assert!(!filter.lets_out(&udp(own, CLIENT_PORT, server, SERVER_PORT)));
}

#[lab::test(quick)]
fn a_forbidden_flow_of_datagrams_gives_way_to_an_allowed_one() {
    let filter = Filter::new(FilteredEndpoint {
        incoming: None,
        ..endpoint()
    });
    let [own, _, server, _] = parties(false);
    let reply = udp(server, SERVER_PORT, own, CLIENT_PORT);
    assert!(filter.lets_in(&reply));
    filter.add(&PolicyFilter::Endpoint(endpoint()));
    std::thread::sleep(2 * RECHECK);
    assert!(!filter.lets_in(&reply));
    assert!(filter.lets_out(&udp(own, CLIENT_PORT, server, SERVER_PORT)));
    assert!(filter.lets_in(&reply));
}

#[lab::test(quick)]
fn an_audit_reports_packets_and_lets_them_pass() {
    let mut filter = Filter::new(FilteredEndpoint {
        mode: FilterMode::Audit,
        source_mode: FilterMode::Audit,
        ..endpoint()
    });
    for [own, friend, _, stranger] in [false, true].map(parties) {
        assert!(filter.lets_in(&udp(stranger, CLIENT_PORT, own, 53)));
        assert_eq!(filter.faults(), [Fault::NoRule]);
        assert!(filter.lets_out(&udp(friend, CLIENT_PORT, stranger, 53)));
        assert_eq!(filter.faults(), [Fault::Spoofed]);
    }
}

#[lab::test(quick)]
fn later_fragments_follow_the_verdict_of_the_first() {
    let mut filter = Filter::new(endpoint());
    let allowed = datagram(CLIENT_PORT, 53, &[0; 24]);
    let forbidden = datagram(CLIENT_PORT, 54, &[0; 24]);
    for [own, friend, ..] in [false, true].map(parties) {
        // The data of later fragments looks like a header, and must not be read as one.
        let cases = [
            (fragment(friend, own, 1, 0, &allowed), true),
            (fragment(friend, own, 1, 32, &forbidden), true),
            (fragment(friend, own, 2, 0, &forbidden), false),
            (fragment(friend, own, 2, 32, &allowed), false),
        ];
        let passed = within(FOLLOW, || {
            cases.each_ref().map(|(frame, _)| filter.lets_in(frame))
        });
        assert_eq!(passed, cases.map(|(_, expected)| expected));
        assert_eq!(filter.faults(), [Fault::NoRule]);
    }
    // This first fragment ends before TCP's flags. The rest of the frame is the link's padding.
    let [own, friend, ..] = parties(false);
    let first = patched(&tcp(friend, CLIENT_PORT, own, 80, SYN), 6, &[0x20]);
    assert!(!filter.lets_in(&patched(&first, 2, &28_u16.to_be_bytes())));
    assert_eq!(filter.faults(), [Fault::Malformed]);
}

#[lab::test(quick)]
fn a_later_fragment_may_come_first_if_its_sender_has_a_rule_or_a_connection() {
    let mut filter = Filter::new(endpoint());
    for [own, friend, server, stranger] in [false, true].map(parties) {
        let later = |from, to| fragment(from, to, 1, 32, &[0; 32]);
        assert!(filter.lets_in(&later(friend, own)));
        assert!(!filter.lets_in(&later(stranger, own)));
        assert!(!filter.lets_out(&later(own, stranger)));
        assert!(!filter.lets_in(&later(server, own)));
        assert!(filter.lets_out(&udp(own, CLIENT_PORT, server, SERVER_PORT)));
        assert!(filter.lets_in(&later(server, own)));
        assert_eq!(filter.faults(), [Fault::NoConnection]);
    }
}

#[lab::test(quick)]
fn icmp_errors_pass_only_if_they_quote_an_allowed_connection() {
    let filter = Filter::new(endpoint());
    for (v6, ip_len, errors, echo) in [
        (false, 20, &[3, 11, 12][..], 8),
        (true, 40, &[1, 2, 3, 4], 128),
    ] {
        let [own, friend, server, router] = parties(v6);
        let sent = tcp(own, CLIENT_PORT, server, SERVER_PORT, SYN);
        let refused = tcp(own, CLIENT_PORT, server, 80, SYN);
        let received = udp(friend, CLIENT_PORT, own, 53);
        let quote = |frame: &[u8]| frame[ETHERNET..][..ip_len + 8].to_vec();
        assert!(!filter.lets_in(&icmp(router, own, errors[0], &quote(&sent))));
        assert!(filter.lets_out(&sent));
        assert!(!filter.lets_out(&refused));
        assert!(filter.lets_in(&received));
        for &error in errors {
            assert!(filter.lets_in(&icmp(router, own, error, &quote(&sent))));
            assert!(!filter.lets_in(&icmp(router, own, error, &quote(&sent)[..ip_len + 2])));
            assert!(!filter.lets_in(&icmp(router, own, error, &quote(&refused))));
            // The container's own errors may go only to the peer of the connection.
            assert!(filter.lets_out(&icmp(own, friend, error, &quote(&received))));
            assert!(!filter.lets_out(&icmp(own, router, error, &quote(&received))));
        }
        assert!(!filter.lets_in(&icmp(router, own, echo, &quote(&sent))));
    }
}

#[lab::test(quick)]
fn ports_are_found_behind_extension_headers_and_options() {
    let mut filter = Filter::new(endpoint());
    let with_options = |port| {
        let [own, friend, ..] = parties(false);
        let payload = [vec![1; 8], tcp_header(CLIENT_PORT, port, SYN)];
        patched(&ip(friend, own, TCP, &payload.concat()), 0, &[0x47])
    };
    assert!(filter.lets_in(&with_options(80)));
    assert!(!filter.lets_in(&with_options(81)));

    let with_headers = |kinds: &[u8], port| {
        let [own, friend, ..] = parties(true);
        let mut payload = tcp_header(CLIENT_PORT, port, SYN);
        let mut next = TCP;
        for kind in kinds.iter().rev() {
            payload = [vec![next, 1], vec![0; 14], payload].concat();
            next = *kind;
        }
        ip(friend, own, next, &payload)
    };
    // These are hop-by-hop options (0), destination options (60) and a routing header (43).
    let kinds = [0, 60, 43, 60, 60];
    for count in 1..kinds.len() {
        assert!(filter.lets_in(&with_headers(&kinds[..count], 80)));
        assert!(!filter.lets_in(&with_headers(&kinds[..count], 81)));
    }
    assert_eq!(filter.faults(), [Fault::NoRule]);
    let too_many = with_headers(&kinds, 80);
    let longer_than_the_packet = patched(&with_headers(&[0], 80), 41, &[200]);
    assert!(!filter.lets_in(&too_many));
    assert!(!filter.lets_in(&longer_than_the_packet));
    assert_eq!(filter.faults(), [Fault::Malformed]);
}

#[lab::test(quick)]
fn truncated_packets_are_dropped() {
    let mut filter = Filter::new(endpoint());
    for (v6, ip_len, echo) in [(false, 20, 8), (true, 40, 128)] {
        let [own, friend, server, _] = parties(v6);
        for (program, frame, needed) in [
            (&filter.incoming, tcp(friend, CLIENT_PORT, own, 80, SYN), 14),
            (&filter.incoming, udp(friend, CLIENT_PORT, own, 53), 8),
            (&filter.outgoing, icmp(own, server, echo, &[]), 8),
        ] {
            assert!(passes(program, &frame));
            for len in 0..ip_len + needed {
                match try_run(program, 0, &frame[..ETHERNET + len]) {
                    // Newer kernels refuse a test run without a whole IP header.
                    Err(error) if len < ip_len => assert_eq!(error.kind(), ErrorKind::InvalidInput),
                    result => assert_eq!(result.unwrap().verdict, DROP, "{len} bytes"),
                }
            }
        }
        assert_eq!(filter.faults(), [Fault::Malformed]);
    }
}

#[lab::test(quick)]
fn malformed_packets_are_dropped() {
    let mut filter = Filter::new(endpoint());
    let [own, friend, ..] = parties(false);
    let v4 = tcp(friend, CLIENT_PORT, own, 80, SYN);
    let mapped = [vec![0; 10], vec![0xff; 2], friend.octets()].concat();
    let [own, friend, ..] = parties(true);
    let v6 = tcp(friend, CLIENT_PORT, own, 80, SYN);
    for (case, frame) in [
        ("the version of IPv4", patched(&v4, 0, &[0x55])),
        ("the version of IPv6", patched(&v6, 0, &[0x50])),
        ("a short header length", patched(&v4, 0, &[0x44])),
        ("an IPv4 source in IPv6", patched(&v6, 8, &mapped)),
        ("ICMPv4 in IPv6", ip(friend, own, 1, &[0; 8])),
        (
            "another EtherType",
            ethernet(friend, own, 0x88b5, &v4[ETHERNET..]),
        ),
    ] {
        assert!(!filter.lets_in(&frame), "{case}");
        assert_eq!(filter.faults(), [Fault::Malformed], "{case}");
    }
}

#[lab::test(quick)]
fn a_container_sends_only_from_its_own_addresses() {
    let mut filter = Filter::new(endpoint());
    for [own, friend, server, spare] in [false, true].map(parties) {
        let from = |mac, ip| udp(Party { mac, ip }, CLIENT_PORT, server, SERVER_PORT);
        assert!(filter.lets_out(&from(own.mac, own.ip)));
        assert!(!filter.lets_out(&from(friend.mac, own.ip)));
        assert!(!filter.lets_out(&from(own.mac, spare.ip)));
        // A policy can allow further addresses, but not those of other containers.
        filter.add(&address_rules(OWN, spare, &[]));
        filter.add(&address_rules(OWN, friend, &[]));
        assert!(filter.lets_out(&from(own.mac, spare.ip)));
        assert!(!filter.lets_out(&from(own.mac, friend.ip)));
        assert_eq!(filter.faults(), [Fault::Spoofed]);
    }
}

#[lab::test(quick)]
fn a_container_announces_no_borrowed_address_and_no_route() {
    let mut filter = Filter::new(endpoint());
    let [own, friend, server, _] = parties(false);
    let arp_from = |mac, ip| arp_request(Party { mac, ip }, server);
    assert!(filter.lets_in(&arp_request(server, own)));
    assert!(filter.lets_out(&arp_from(own.mac, own.ip)));
    assert!(!filter.lets_out(&arp_from(own.mac, friend.ip)));
    assert!(!filter.lets_out(&arp_from(friend.mac, own.ip)));
    let redirect = icmp(own, server, 5, &[]);
    assert!(!filter.lets_out(&redirect));

    let [own, friend, server, neighbour] = parties(true);
    filter.add(&address_rules(NETWORK, neighbour, &[]));
    let advertisement = |target: Party| icmp(own, neighbour, 136, &target.octets());
    assert!(filter.lets_out(&advertisement(own)));
    assert!(!filter.lets_out(&advertisement(friend)));
    let router_advertisement = icmp(own, server, 134, &[]);
    let redirect = icmp(own, server, 137, &[]);
    assert!(!filter.lets_out(&router_advertisement));
    assert!(!filter.lets_out(&redirect));
    assert_eq!(filter.faults(), [Fault::Spoofed]);
}

#[lab::test(quick)]
fn a_members_address_has_rights_only_with_its_mac_or_stamp() {
    let filter = Filter::new(FilteredEndpoint {
        stamp: Some(0x1234),
        outgoing: None,
        ..endpoint()
    });
    for (v6, stamp_offset) in [(false, 4), (true, 2)] {
        let [own, friend, _, mut borrower] = parties(v6);
        borrower.ip = friend.ip;
        assert!(!filter.lets_in(&tcp(borrower, CLIENT_PORT, own, 80, SYN)));

        filter.add(&member(friend, Proof::Stamp(0x5678)));
        let syn = tcp(friend, CLIENT_PORT, own, 80, SYN);
        assert!(filter.lets_in(&patched(&syn, stamp_offset, &[0x56, 0x78])));
        assert!(!filter.lets_in(&patched(&syn, stamp_offset, &[0x56, 0x79])));

        let syn = tcp(own, CLIENT_PORT, friend, 80, SYN);
        let stamped = patched(&syn, stamp_offset, &[0x12, 0x34]);
        assert_eq!(run(&filter.outgoing, 0, &syn), outcome(NEXT, 0, &stamped));
    }
}
