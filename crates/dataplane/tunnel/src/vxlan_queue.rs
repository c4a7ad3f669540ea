//! A second queue beside that of a TUN device, for kernels before 6.17: a packet socket that gets TCP in VXLAN packets before the
//! kernel cuts them into segments. BPF programs lead them there ([`netstate::attach_tun_offload`]).

use std::io::{self, IoSliceMut, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};

use netstate::socket::set_option;
use socket2::{Domain, SockFilter, Socket, Type};

use crate::offload::{HEADER, Offload, Segments, Tunnel};
use crate::sys::{check, enlarge_buffers};

/// `struct virtio_net_hdr`, with which the header of a TUN device begins.
const SHORT_HEADER: usize = 10;
/// The headers of the only packets that the programs lead here.
const VXLAN: Tunnel = Tunnel {
    v6: false,
    outer_l4: 20,
    inner_ip: 50,
};

pub struct VxlanQueue(Socket);

impl VxlanQueue {
    /// Opens another queue of the device with this index in the calling thread's namespace.
    pub fn open(device: u32) -> io::Result<Self> {
        // It receives nothing until it is bound.
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        socket.attach_filter(&only_marked())?;
        set_option(&socket, libc::SOL_PACKET, libc::PACKET_VNET_HDR, 1)?;
        enlarge_buffers(&socket);
        let address = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: (libc::ETH_P_ALL as u16).to_be(),
            sll_ifindex: device as i32,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        let len = size_of_val(&address) as libc::socklen_t;
        // SAFETY: the kernel reads one address of this length, which outlives the call.
        check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), len) })?;
        // The sockets of a group share the packets by flow, also with those of the process that replaces this one.
        let group = (device & 0xffff) as i32;
        set_option(&socket, libc::SOL_PACKET, libc::PACKET_FANOUT, group)?;
        Ok(Self(socket))
    }

    /// Reads an offload header and a packet, as from a TUN device. Returns 0 if there was none to use.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let parts = buffer.split_first_chunk_mut::<HEADER>();
        let (header, packet) = parts.ok_or(io::ErrorKind::InvalidInput)?;
        let mut parts = [&mut header[..SHORT_HEADER], packet].map(IoSliceMut::new);
        let len = match (&self.0).read_vectored(&mut parts) {
            // The device was down, or the header cannot describe the packet.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENETDOWN | libc::EINVAL)) => {
                return Ok(0);
            }
            read => read?,
        };
        if let Some(mut offload) = Offload::parse(header)
            && matches!(offload.segments, Segments::Tcp { .. })
        {
            offload.tunnel = Some(VXLAN);
            *header = offload.encode();
        }
        Ok(len + HEADER - SHORT_HEADER)
    }
}

/// A socket filter: without it, the socket would get all packets of the device.
fn only_marked() -> [SockFilter; 4] {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, SKF_AD_MARK, SKF_AD_OFF};
    let mark = (SKF_AD_OFF + SKF_AD_MARK) as u32;
    [
        SockFilter::new((BPF_LD | BPF_ABS) as u16, 0, 0, mark),
        SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, 1, netstate::TUN_OFFLOAD_MARK),
        SockFilter::new(BPF_RET as u16, 0, 0, u32::MAX),
        SockFilter::new(BPF_RET as u16, 0, 0, 0),
    ]
}

impl AsFd for VxlanQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
