//! The programs on a TUN device that lead TCP in VXLAN to a packet socket.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::packets::{ACK, ETHERNET, Party, TUN_SOURCE, patched, tcp, udp, vxlan};
use super::run::{NEXT, REDIRECT, STOLEN, outcome, run};
use crate::bpf::object::Source;
use crate::bpf::tun_offload::{OBJECT, TUN_OFFLOAD_MARK};

#[lab::test(quick)]
fn only_tcp_in_vxlan_goes_to_the_packet_socket() {
    let loaded = Source::read(OBJECT).unwrap().load(BTreeMap::new()).unwrap();
    let send = &loaded.programs["tun_send"].fd;
    let receive = &loaded.programs["tun_receive"].fd;
    let tunnelled = |frame: &[u8]| vxlan(TUN_SOURCE, Ipv4Addr::new(192, 0, 2, 2), 7, frame);
    for v6 in [false, true] {
        let from = Party::container(1, v6);
        let to = Party::container(2, v6);
        let with_tcp = tunnelled(&tcp(from, 40000, to, 80, ACK));
        let packet = &with_tcp[ETHERNET..];
        assert_eq!(
            run(send, 0, packet),
            outcome(REDIRECT, TUN_OFFLOAD_MARK, packet)
        );
        assert_eq!(run(receive, TUN_OFFLOAD_MARK, packet).verdict, STOLEN);
        assert_eq!(run(receive, 0, packet), outcome(NEXT, 0, packet));

        let with_udp = tunnelled(&udp(from, 40000, to, 53));
        let without_vni = patched(&with_tcp, 28, &[0]);
        let truncated = with_tcp[..ETHERNET + 55].to_vec();
        for other in [with_udp, without_vni, truncated] {
            let packet = &other[ETHERNET..];
            assert_eq!(run(send, 0, packet), outcome(NEXT, 0, packet));
        }
    }
}
