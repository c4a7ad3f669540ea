//! A UDP socket that sends and receives many datagrams in one system call (`UDP_SEGMENT` and `UDP_GRO`, `linux/udp.h`).

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};

use netstate::socket::{Ancillary, receive, send, set_option};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::sys::{bind, enlarge_buffers};
use crate::wire::Received;

/// Or a raw socket for ESP packets. Those that it receives begin with their IP header.
pub struct Udp {
    socket: Socket,
    v6: bool,
    /// Datagrams of one receiver can be sent together.
    batches: bool,
}

impl Udp {
    /// The port can be shared with the process that will replace this one.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = bind(address, Type::DGRAM, true)?;
        enlarge_buffers(&socket);
        // Kernels before 5.0 lack it, and return one datagram at a time.
        let _ = set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1);
        Ok(Self {
            socket,
            v6: address.is_ipv6(),
            batches: true,
        })
    }

    /// Uses a socket that another process has bound with [`Self::bind`].
    pub fn inherit(socket: Socket) -> io::Result<Self> {
        Ok(Self {
            v6: socket.local_addr()?.is_ipv6(),
            socket,
            batches: true,
        })
    }

    /// Sends and receives ESP packets without UDP.
    pub fn bind_esp(address: SocketAddr) -> io::Result<Self> {
        let protocol = Protocol::from(libc::IPPROTO_ESP);
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(protocol))?;
        socket.bind(&address.into())?;
        enlarge_buffers(&socket);
        Ok(Self {
            socket,
            v6: false,
            batches: false,
        })
    }

    #[cfg(test)]
    pub fn address(&self) -> io::Result<SocketAddr> {
        let address = self.socket.local_addr()?.as_socket();
        address.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Sends `data` as datagrams of `size` bytes each; the last may be shorter. Waits while the network is busy.
    pub fn send(&self, to: SocketAddr, data: &[u8], size: usize) -> io::Result<()> {
        self.send_from(None, to, data, size)
    }

    /// The same from one of this host's addresses. With `None`, the kernel chooses it.
    pub fn send_from(
        &self,
        source: Option<IpAddr>,
        to: SocketAddr,
        data: &[u8],
        size: usize,
    ) -> io::Result<()> {
        let to = self.destination(to);
        let control = source.map_or_default(Ancillary::with_source);
        if self.batches && data.len() > size {
            let segment = (size as u16).to_ne_bytes();
            let control = control.and(libc::SOL_UDP, libc::UDP_SEGMENT, &segment);
            match send(&self.socket, &to, data, &control) {
                // The path does not take them together: they are too long, or the device cannot compute checksums.
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::EINVAL | libc::EIO | libc::EMSGSIZE)
                    ) => {}
                sent => return sent,
            }
        }
        // A relay may have a probe that is too long in one batch with data.
        let mut result = Ok(());
        for datagram in data.chunks(size) {
            if let Err(error) = send(&self.socket, &to, datagram, &control) {
                result = Err(error);
            }
        }
        result
    }

    /// Sends a datagram to an IPv4 address.
    pub fn send_with_ttl(&self, to: SocketAddr, datagram: &[u8], ttl: u8) -> io::Result<()> {
        let ttl = i32::from(ttl).to_ne_bytes();
        let control = Ancillary::default().and(libc::SOL_IP, libc::IP_TTL, &ttl);
        send(&self.socket, &self.destination(to), datagram, &control)
    }

    /// Has [`Self::receive`] tell at which address of this host datagrams arrive.
    pub fn report_destinations(&self) -> io::Result<()> {
        if self.v6 {
            set_option(&self.socket, libc::SOL_IPV6, libc::IPV6_RECVPKTINFO, 1)
        } else {
            set_option(&self.socket, libc::SOL_IP, libc::IP_PKTINFO, 1)
        }
    }

    /// Has datagrams sent whole or not at all, whatever ICMP has said about their path.
    pub fn forbid_fragments(&self) -> io::Result<()> {
        // IPv6 has the same value.
        let mode = libc::IP_PMTUDISC_PROBE;
        if self.v6 {
            set_option(&self.socket, libc::SOL_IPV6, libc::IPV6_MTU_DISCOVER, mode)?;
        }
        set_option(&self.socket, libc::SOL_IP, libc::IP_MTU_DISCOVER, mode)
    }

    fn destination(&self, to: SocketAddr) -> SockAddr {
        SockAddr::from(match to.ip() {
            IpAddr::V4(ip) if self.v6 => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
            _ => to,
        })
    }

    /// Does not wait.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Received> {
        let (len, from, control) = receive(&self.socket, buffer)?;
        let from = from
            .as_socket()
            .unwrap_or((Ipv6Addr::UNSPECIFIED, 0).into());
        let size = control
            .segment_size()
            .map_or(len, |size| size.clamp(1, len.max(1)));
        Ok(Received {
            len,
            size,
            from: SocketAddr::new(from.ip().to_canonical(), from.port()),
            to: control.destination(),
        })
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_datagram_that_is_too_long_does_not_take_the_next_with_it() {
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        receiver
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let sender = Udp::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let to = receiver.local_addr().unwrap();
        sender.send(to, &vec![0; 65_520], 65_510).unwrap_err();
        assert_eq!(receiver.recv(&mut [0; 100]).unwrap(), 10);
    }
}
