//! The real network behind [`Wire`].

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::tcp::Tcp;
use crate::udp::Udp;
use crate::wire::{Endpoint, Wire};

/// Longer than a path lasts without pings.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_SOURCES: usize = 16_384;

/// The source address for each destination, and when it was set. All pumps share them.
pub type Sources = Arc<Mutex<BTreeMap<SocketAddr, (IpAddr, Instant)>>>;

pub struct Sockets {
    pub udp: Udp,
    /// Only in a swarm or a mesh. All pumps share it.
    pub tcp: Option<Arc<Tcp>>,
    pub sources: Sources,
}

impl Sockets {
    fn source(&self, to: SocketAddr) -> Option<IpAddr> {
        let (source, since) = *self.sources.lock().get(&to)?;
        (since.elapsed() < SOURCE_TIMEOUT).then_some(source)
    }

    fn send_udp(&self, to: SocketAddr, data: &[u8], size: usize) -> io::Result<()> {
        if let Some(source) = self.source(to) {
            match self.udp.send_from(Some(source), to, data, size) {
                // The host may have lost the address.
                Err(error) if error.raw_os_error() != Some(libc::EMSGSIZE) => {}
                sent => return sent,
            }
        }
        self.udp.send(to, data, size)
    }
}

impl From<Udp> for Sockets {
    fn from(udp: Udp) -> Self {
        Self {
            udp,
            tcp: None,
            sources: Sources::default(),
        }
    }
}

impl Wire for Sockets {
    fn transmit(&self, to: Endpoint, data: &[u8], size: usize) -> io::Result<()> {
        match (to, &self.tcp) {
            (Endpoint::Udp(to), _) => self.send_udp(to, data, size),
            (Endpoint::Tcp(to), Some(tcp)) => tcp.send(to, data, size),
            (Endpoint::Tcp(_), None) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn transmit_with_ttl(&self, to: SocketAddr, datagram: &[u8], ttl: u8) -> io::Result<()> {
        self.udp.send_with_ttl(to, datagram, ttl)
    }

    fn connect(&self, to: SocketAddr) {
        if let Some(tcp) = &self.tcp {
            tcp.connect(to);
        }
    }

    fn keep(&self, connection: SocketAddr) {
        if let Some(tcp) = &self.tcp {
            tcp.keep(connection);
        }
    }

    fn set_source(&self, to: SocketAddr, source: IpAddr) {
        let mut sources = self.sources.lock();
        // The next pings bring back those that are in use.
        if sources.len() >= MAX_SOURCES {
            sources.clear();
        }
        sources.insert(to, (source, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::swarm_host::supported;

    #[test]
    fn batches_leave_from_the_source_that_was_set_if_the_host_has_it() {
        let usual = IpAddr::from([127, 0, 0, 1]);
        let second = IpAddr::from([127, 0, 0, 2]);
        let lost = IpAddr::from([192, 0, 2, 99]);
        for listen in [
            (usual, 0).into(),
            supported((Ipv6Addr::UNSPECIFIED, 0).into()),
        ] {
            for (source, expected) in [(second, second), (lost, usual)] {
                let sockets = Sockets::from(Udp::bind(listen).unwrap());
                sockets.udp.report_destinations().unwrap();
                let to = SocketAddr::new(usual, sockets.udp.address().unwrap().port());
                sockets.set_source(to, source);
                sockets.transmit(to.into(), &[0; 200], 100).unwrap();
                let received = (0..1000).find_map(|_| {
                    std::thread::sleep(Duration::from_millis(10));
                    sockets.udp.receive(&mut [0; 200]).ok()
                });
                let received = received.unwrap();
                assert_eq!(received.from.ip(), expected);
                assert_eq!((received.to, received.size), (Some(usual), 100));
            }
        }
    }
}
