//! The fast path of one network, with two containers on this host and one on another.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use super::packets::{
    ETHERNET, Party, TUN_SOURCE, UDP, VXLAN_PORT, datagram, fragment, ip, patched, udp, vxlan,
};
use super::run::{DROP, NEXT, Outcome, REDIRECT, outcome, run, within};
use crate::bpf::fast_path::NetworkPrograms;
use crate::bpf::{FastPath, Place, SPOOFED_MAC_MARK, Slot, Tunnel};
use crate::report::Traffic;
use crate::rtnetlink::link::LOOPBACK;

const VNI: u32 = 4097;
const HERE: Ipv4Addr = TUN_SOURCE;
const THERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
/// `VALID` in C: how long the kernel's decision about a packet applies to others.
const VALID: Duration = Duration::from_millis(100);

/// Returns the container whose link the packets are on, its neighbour, and the remote container.
fn parties(v6: bool) -> [Party; 3] {
    [1, 2, 3].map(|number| Party::container(number, v6))
}

struct Host {
    fast_path: FastPath,
    network: NetworkPrograms,
}

impl Host {
    fn new(uplink: Slot) -> Self {
        let tunnel = Tunnel {
            vni: VNI,
            udp_port: VXLAN_PORT,
            host: HERE,
            outside: 11,
            inside: 12,
            vxlan: 13,
        };
        let fast_path = FastPath::start(uplink, &[]).unwrap();
        let network = fast_path.add_network(tunnel).unwrap();
        fast_path.set_network(tunnel).unwrap();
        let [own, neighbour, remote] = parties(false);
        for (party, host, port) in [
            (own, HERE, Some(LOOPBACK)),
            (neighbour, HERE, Some(14)),
            (remote, THERE, None),
        ] {
            let place = Place {
                host,
                port,
                is_router: false,
                is_self_managed: false,
                is_on_docker: false,
                is_filtered: false,
            };
            fast_path.set_place(VNI, party.mac, Some(place)).unwrap();
        }
        Self { fast_path, network }
    }

    fn send(&self, frame: &[u8]) -> Outcome {
        run(&self.network.container.fd, 0, frame)
    }

    fn receive(&self, frame: &[u8]) -> Outcome {
        run(&self.fast_path.uplink[0].fd, 0, frame)
    }

    fn note_route(&self, mark: u32, frame: &[u8]) {
        assert_eq!(
            run(&self.fast_path.uplink[1].fd, mark, frame),
            outcome(NEXT, 0, frame)
        );
    }

    /// Sends a container's frame just after the kernel has sent the VXLAN packet `first`.
    fn send_after(&self, first: &[u8], frame: &[u8]) -> Outcome {
        // Entries are not renewed before they expire.
        sleep(VALID);
        within(VALID, || {
            self.note_route(0, first);
            self.send(frame)
        })
    }

    /// Receives a VXLAN packet just after the kernel has accepted the container's frame `first`.
    fn receive_after(&self, first: &[u8], frame: &[u8]) -> Outcome {
        sleep(VALID);
        within(VALID, || {
            assert_eq!(run(&self.network.vxlan.fd, 0, first).verdict, NEXT);
            self.receive(frame)
        })
    }
}

#[lab::test(quick)]
fn neighbours_are_reached_directly_and_borrowed_macs_are_dropped() {
    let host = Host::new(Slot::Usual);
    let [own, neighbour, remote] = parties(false);
    let unknown = Party::container(9, false);
    for (from, to, verdict) in [
        (own, neighbour, REDIRECT),
        (own, unknown, NEXT),
        (neighbour, remote, DROP),
        (remote, neighbour, DROP),
    ] {
        let frame = udp(from, 40000, to, 53);
        assert_eq!(host.send(&frame), outcome(verdict, 0, &frame));
    }
}

#[lab::test(quick)]
fn a_flow_is_encapsulated_like_the_kernels_packet_for_a_moment() {
    for (uplink, start) in [(Slot::Usual, 0), (Slot::First, ETHERNET)] {
        let host = Host::new(uplink);
        for v6 in [false, true] {
            let [own, _, remote] = parties(v6);
            let frame = udp(own, 40000, remote, 53);
            assert_eq!(host.send(&frame), outcome(NEXT, 0, &frame));

            let first = vxlan(HERE, THERE, VNI, &frame);
            let sent = host.send_after(&first[start..], &frame);
            assert_eq!((sent.verdict, sent.mark), (REDIRECT, LOOPBACK));
            // The program chooses the IP identification and the UDP source port.
            let packet = &sent.frame[ETHERNET..];
            let expected = patched(&patched(&first, 4, &packet[4..6]), 20, &packet[20..22]);
            assert_eq!(sent.frame[start..], expected[start..]);

            sleep(VALID);
            assert_eq!(host.send(&frame), outcome(NEXT, 0, &frame));
        }
        assert_eq!(host.fast_path.take_destinations().unwrap(), [THERE]);
    }
}

#[lab::test(quick)]
fn other_flows_longer_packets_and_a_suspension_are_left_to_the_kernel() {
    let mut host = Host::new(Slot::Usual);
    let [own, _, remote] = parties(false);
    let frame = udp(own, 40000, remote, 53);
    let first = vxlan(HERE, THERE, VNI, &frame);
    let other_port = udp(own, 40000, remote, 54);
    let longer = ip(own, remote, UDP, &datagram(40000, 53, b"data+"));
    let truncated = frame[..ETHERNET + 23].to_vec();
    for other in [other_port, longer, truncated] {
        assert_eq!(host.send_after(&first, &other), outcome(NEXT, 0, &other));
    }
    assert_eq!(host.send_after(&first, &frame).verdict, REDIRECT);
    host.fast_path
        .set_suspension(Some("a rule".into()))
        .unwrap();
    assert_eq!(host.send_after(&first, &frame), outcome(NEXT, 0, &frame));
}

#[lab::test(quick)]
fn the_crossing_takes_only_marked_packets_and_teaches_no_route() {
    let host = Host::new(Slot::Usual);
    let [own, _, remote] = parties(false);
    let frame = udp(remote, 53, own, 40000);
    let deliver = &host.network.inside.fd;
    assert_eq!(run(deliver, 0, &frame).verdict, DROP);
    assert_eq!(run(deliver, LOOPBACK, &frame), outcome(REDIRECT, 0, &frame));

    let frame = vxlan(HERE, THERE, VNI, &udp(own, 40000, remote, 53));
    let leave = &host.network.outside.fd;
    assert_eq!(run(leave, 0, &frame).verdict, DROP);
    let left = run(leave, LOOPBACK, &frame);
    assert_eq!(left.verdict, REDIRECT);
    host.note_route(left.mark, &frame);
    assert!(host.fast_path.take_destinations().unwrap().is_empty());
}

/// Whether programs can take an IPv6 packet out of an IPv4 tunnel, as they can since Linux 6.3.
fn decapsulates_ipv6() -> bool {
    let system = rustix::system::uname();
    let numbers = system.release().to_str().unwrap().split(['.', '-']);
    let version: Vec<u32> = numbers.map_while(|number| number.parse().ok()).collect();
    version >= vec![6, 3]
}

#[lab::test(quick)]
fn a_flow_is_decapsulated_once_the_kernel_has_accepted_it() {
    for v6 in [false, true] {
        let host = Host::new(Slot::Usual);
        let [own, _, remote] = parties(v6);
        let inner = udp(remote, 53, own, 40000);
        let outer = vxlan(THERE, HERE, VNI, &inner);
        assert_eq!(host.receive(&outer), outcome(NEXT, 0, &outer));
        let received = host.receive_after(&inner, &outer);
        if v6 && !decapsulates_ipv6() {
            assert_eq!(received, outcome(NEXT, 0, &outer));
            continue;
        }
        assert_eq!(received, outcome(REDIRECT, LOOPBACK, &inner));
        let mut sum = Traffic::default();
        host.fast_path.add_traffic(VNI, &mut sum).unwrap();
        assert_eq!(
            sum.received_bytes.checked_div(sum.received_packets),
            Some(inner.len() as u64)
        );
    }
}

#[lab::test(quick)]
fn unusual_vxlan_packets_are_left_to_the_kernel() {
    let host = Host::new(Slot::Usual);
    let [own, _, remote] = parties(false);
    let inner = udp(remote, 53, own, 40000);
    let outer = vxlan(THERE, HERE, VNI, &inner);
    assert_eq!(host.receive_after(&inner, &outer).verdict, REDIRECT);
    for (case, frame) in [
        ("another VNI", vxlan(THERE, HERE, VNI + 1, &inner)),
        ("another receiver", vxlan(THERE, ELSEWHERE, VNI, &inner)),
        ("another UDP port", patched(&outer, 22, &[0, 9])),
        ("a fragment", patched(&outer, 6, &[0x20])),
        ("a congestion mark", patched(&outer, 1, &[3])),
        ("half a VXLAN header", outer[..ETHERNET + 32].to_vec()),
        ("half an inner IP header", outer[..ETHERNET + 60].to_vec()),
    ] {
        assert_eq!(
            host.receive_after(&inner, &frame),
            outcome(NEXT, 0, &frame),
            "{case}"
        );
    }
}

#[lab::test(quick)]
fn fragments_and_the_packet_behind_them_are_left_to_the_kernel() {
    let head = datagram(40000, 53, &[0; 16]);
    for v6 in [false, true] {
        let host = Host::new(Slot::Usual);
        let [own, _, remote] = parties(v6);
        let outgoing = |frame: &[u8]| vxlan(HERE, THERE, VNI, frame);
        let incoming = |frame: &[u8]| vxlan(THERE, HERE, VNI, frame);
        for offset in [0, 24] {
            let part = fragment(own, remote, 7, offset, &head);
            assert_eq!(host.send_after(&outgoing(&part), &part).verdict, NEXT);
            let part = fragment(remote, own, 7, offset, &head);
            assert_eq!(host.receive_after(&part, &incoming(&part)).verdict, NEXT);
        }
        // The path's MTU is still measured.
        assert_eq!(host.fast_path.take_destinations().unwrap(), [THERE]);

        let whole = udp(remote, 40000, own, 53);
        let first = fragment(remote, own, 8, 0, &head);
        assert_eq!(host.receive_after(&whole, &incoming(&first)).verdict, NEXT);
        assert_eq!(host.receive(&incoming(&whole)).verdict, NEXT);
    }
}

#[lab::test(quick)]
fn macs_from_the_wrong_host_are_marked_for_the_firewall() {
    let host = Host::new(Slot::Usual);
    let [own, neighbour, remote] = parties(false);
    for (vtep, sender) in [(ELSEWHERE, remote), (THERE, neighbour), (HERE, neighbour)] {
        let frame = vxlan(vtep, HERE, VNI, &udp(sender, 53, own, 40000));
        assert_eq!(
            host.receive(&frame),
            outcome(NEXT, SPOOFED_MAC_MARK, &frame)
        );
    }
}
