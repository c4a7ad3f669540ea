//! The prefix by which firewalls see the first packets of relayed IPv6 clients.

use std::net::Ipv6Addr;

use ipnet::Ipv6Net;

/// The first packets of relayed IPv6 clients pass the forward hook with a destination in this prefix, which ends with the IPv4 address
/// of their container. It is a part of the prefix for packets that are to be discarded (RFC 6666).
pub const RELAY_PROBES: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0x100, 0, 0, 0, 0, 6, 0, 0), 96);
