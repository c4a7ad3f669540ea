//! IPv4 packets as they are in UDP datagrams.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use crate::checksum::Sum;
use crate::config;
use crate::gso::{Checksums, segments};
use crate::offload::Offload;
use crate::wire::{Outgoing, Wire};

const HEADER: usize = 20;

pub struct Plain {
    /// Network, mask and host, the longest prefix first.
    routes: Vec<(u32, u32, SocketAddr)>,
}

impl Plain {
    pub fn new(config: &config::Plain) -> Self {
        let mut routes: Vec<_> = config.routes.iter().collect();
        routes.sort_by_key(|(subnet, _)| std::cmp::Reverse(subnet.prefix_len()));
        let routes = routes.into_iter().map(|(subnet, host)| {
            let mask = subnet.netmask().to_bits();
            (subnet.network().to_bits() & mask, mask, *host)
        });
        Self {
            routes: routes.collect(),
        }
    }

    fn route(&self, destination: Ipv4Addr) -> Option<SocketAddr> {
        let address = destination.to_bits();
        let mut routes = self.routes.iter();
        let route = routes.find(|(network, mask, _)| address & mask == *network)?;
        Some(route.2)
    }

    pub fn send(
        &self,
        packet: &mut [u8],
        offload: &Offload,
        out: &mut Outgoing,
        socket: &dyn Wire,
    ) {
        let Some(host) = decrement_ttl(packet).and_then(|to| self.route(to)) else {
            return;
        };
        segments(packet, offload, Checksums::Complete, |packet| {
            out.push(socket, host, packet.len(), |datagram| {
                datagram.copy_from_slice(packet);
                Some(())
            });
        });
    }

    pub fn receive(&self, buffer: &mut [u8], datagram: Range<usize>) -> Option<Range<usize>> {
        decrement_ttl(&mut buffer[datagram.clone()])?;
        Some(datagram)
    }
}

/// Both hosts count as routers, as with flannel. Returns the destination, or `None` if the packet has been through too many
/// routers or is no IPv4 packet.
fn decrement_ttl(packet: &mut [u8]) -> Option<Ipv4Addr> {
    let header = packet.get_mut(..HEADER)?;
    if header[0] >> 4 != 4 || header[8] <= 1 {
        return None;
    }
    // The checksum is the complement of a sum in which the TTL is the high byte of a word.
    let checksum = [!header[10], !header[11]];
    header[8] -= 1;
    let sum = Sum::default().bytes(&checksum).number(!0x0100);
    header[10..12].copy_from_slice(&sum.complement());
    Some(Ipv4Addr::new(
        header[16], header[17], header[18], header[19],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_counts() {
        let hosts = ["10.1.0.0/16", "10.1.2.0/24", "0.0.0.0/0"]
            .into_iter()
            .zip(1..);
        let routes =
            hosts.map(|(subnet, host)| (subnet.parse().unwrap(), ([192, 0, 2, host], 8285).into()));
        let plain = Plain::new(&config::Plain {
            routes: routes.collect(),
        });
        let host = |to: [u8; 4]| plain.route(to.into()).map(|host| host.to_string());
        assert_eq!(host([10, 1, 2, 3]).unwrap(), "192.0.2.2:8285");
        assert_eq!(host([10, 1, 3, 3]).unwrap(), "192.0.2.1:8285");
        assert_eq!(host([10, 2, 3, 3]).unwrap(), "192.0.2.3:8285");
    }

    #[test]
    fn the_checksum_stays_correct_when_the_ttl_changes() {
        for ttl in 2..=255 {
            let mut header = [
                0x45, 0, 0, 20, 0, 0, 0, 0, ttl, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, ttl,
            ];
            let checksum = Sum::default().bytes(&header).complement();
            header[10..12].copy_from_slice(&checksum);
            assert_eq!(decrement_ttl(&mut header), Some([10, 0, 0, ttl].into()));
            assert_eq!(header[8], ttl - 1);
            assert!(Sum::default().bytes(&header).is_correct(), "{ttl}");
        }
    }

    #[test]
    fn packets_without_time_to_live_are_dropped() {
        let mut header = [0u8; 20];
        (header[0], header[8]) = (0x45, 1);
        assert_eq!(decrement_ttl(&mut header), None);
    }
}
