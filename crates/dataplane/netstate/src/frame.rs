//! Sends TCP frames that still need checksums and segmentation, as a virtual machine hands them to its host.
//!
//! Sending such a frame tests whether the offloads of a link work (packet(7), linux/virtio_net.h). The link is in the
//! calling thread's network namespace.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice, socket_with};

use crate::row::Mac;
use crate::socket::set_option;

/// Header lengths; those of IP are for IPv4 and IPv6, as in all pairs below.
const ETHERNET: u16 = 14;
const IP: [u16; 2] = [20, 40];
const TCP: u16 = 20;
/// Offset of the checksum in the TCP header.
const CHECKSUM: u16 = 16;
const ETHER_TYPES: [u16; 2] = [0x0800, 0x86dd];

/// `VIRTIO_NET_HDR_F_NEEDS_CSUM`
const NEEDS_CHECKSUM: u8 = 1;
/// `VIRTIO_NET_HDR_GSO_TCPV4` and `VIRTIO_NET_HDR_GSO_TCPV6`
const GSO: [u8; 2] = [1, 4];

/// Builds `struct virtio_net_hdr`, in native byte order.
fn header(v6: bool, segment: Option<u16>) -> Vec<u8> {
    let v6 = usize::from(v6);
    let start = ETHERNET + IP[v6];
    let mut header = vec![NEEDS_CHECKSUM, segment.map_or(0, |_| GSO[v6])];
    for field in [start + TCP, segment.unwrap_or(0), start, CHECKSUM] {
        header.extend(field.to_ne_bytes());
    }
    header
}

/// Sends a TCP packet on a link, from one MAC address to another.
///
/// `packet` starts with the IP header. Its IP and TCP headers have no options, and the TCP checksum field holds the checksum
/// of the pseudo-header. With `segment`, the packet is split below the link into segments with that many bytes of data.
pub fn send_tcp(
    link: &str,
    [from, to]: [Mac; 2],
    v6: bool,
    segment: Option<u16>,
    packet: &[u8],
) -> io::Result<()> {
    let mut frame = header(v6, segment);
    frame.extend(to.0);
    frame.extend(from.0);
    frame.extend(ETHER_TYPES[usize::from(v6)].to_be_bytes());
    frame.extend(packet);
    let socket = packet_socket()?;
    set_option(&socket, libc::SOL_PACKET, libc::PACKET_VNET_HDR, 1)?;
    send(&socket, link, ETHER_TYPES[usize::from(v6)], &frame)
}

/// With protocol 0 the socket receives nothing.
pub(crate) fn packet_socket() -> io::Result<OwnedFd> {
    let (family, kind) = (AddressFamily::PACKET, SocketType::RAW);
    Ok(socket_with(family, kind, SocketFlags::CLOEXEC, None)?)
}

pub(crate) fn send(socket: &OwnedFd, link: &str, ether_type: u16, frame: &[u8]) -> io::Result<()> {
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut target: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    target.sll_family = libc::AF_PACKET as libc::c_ushort;
    target.sll_protocol = ether_type.to_be();
    target.sll_ifindex = netdevice::name_to_index(socket, link)?.cast_signed();
    // SAFETY: the kernel reads `frame` and one `sockaddr_ll`; both outlive the call.
    let sent = unsafe {
        libc::sendto(
            socket.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            0,
            (&raw const target).cast(),
            size_of_val(&target) as libc::socklen_t,
        )
    };
    match sent {
        0.. => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
