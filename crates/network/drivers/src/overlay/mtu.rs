//! Packet sizes: the MTU option states the MTU between hosts, and containers get what is left inside the tunnel.

use cnm::model::Network;
use engine_types::{Error, Result};

use crate::options::{self, MIN_IPV6_MTU};

const DEFAULT_UNDERLAY: u32 = 1500;
/// Outer Ethernet, IP, UDP and VXLAN headers, with IPv4 and with IPv6 between the hosts.
const OVERHEAD: u32 = 50;
const OVERHEAD_V6: u32 = 70;
/// ESP headers and check value between Docker's nodes.
const DOCKER_ESP: u32 = 26;
/// Between Pontoon's nodes, an encrypted packet consists of IP, UDP and ESP headers (44 bytes), a multiple of four bytes, and a
/// check value (16). In that are a packet without its IP header, and two bytes of ESP.
const ESP_IN_UDP: u32 = 60;
/// The smallest MTU that IPv4 allows (RFC 791).
const MIN_IPV4_MTU: u32 = 68;

/// The MTU between hosts.
pub fn underlay(network: &Network) -> Result<u32> {
    Ok(options::mtu(network)?.unwrap_or(DEFAULT_UNDERLAY))
}

/// The MTU inside the tunnel.
pub fn inner(network: &Network) -> u32 {
    let underlay = underlay(network).ok();
    underlay
        .and_then(|underlay| inner_of(underlay, network))
        .unwrap_or(DEFAULT_UNDERLAY - overhead(network))
}

pub fn validate(network: &Network) -> Result<()> {
    let underlay = underlay(network)?;
    let Some(inner) = inner_of(underlay, network) else {
        return Err(Error::invalid(format!("invalid MTU number: {underlay}")));
    };
    if network.enable_ipv6 && inner < MIN_IPV6_MTU {
        return Err(Error::invalid(format!(
            "network {}: an MTU of {underlay} leaves {inner} bytes inside the tunnel, and IPv6 needs {MIN_IPV6_MTU}",
            network.name
        )));
    }
    Ok(())
}

/// The longest packet of a VXLAN device that another Pontoon node gets in one piece.
///
/// It is shorter than packets from Docker's nodes can be. So containers have Docker's MTU, and senders learn the path MTU to
/// Pontoon's nodes.
pub fn encrypted_tunnel(network: &Network) -> u32 {
    before_encryption(underlay(network).unwrap_or(DEFAULT_UNDERLAY))
}

/// The longest packet that fits into the MTU between hosts once it is encrypted.
pub fn before_encryption(underlay: u32) -> u32 {
    underlay.saturating_sub(ESP_IN_UDP) / 4 * 4 + 20 - 2
}

fn inner_of(underlay: u32, network: &Network) -> Option<u32> {
    let inner = underlay.checked_sub(overhead(network));
    let inner = match options::is_encrypted(network) {
        true => inner.and_then(|inner| Some(inner.checked_sub(DOCKER_ESP)? / 4 * 4)),
        false => inner,
    };
    inner.filter(|inner| *inner >= MIN_IPV4_MTU)
}

fn overhead(network: &Network) -> u32 {
    match network.tunnel_v6 {
        true => OVERHEAD_V6,
        false => OVERHEAD,
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::network;

    #[test]
    fn encrypted_networks_have_dockers_mtu() {
        let jumbo = ("com.docker.network.driver.mtu", "9000");
        for (options, inner, between_hosts) in [
            (&[("encrypted", "")][..], 1424, 1458),
            (&[("encrypted", ""), jumbo], 8924, 8958),
        ] {
            let network = network("overlay", options);
            assert_eq!(super::inner(&network), inner);
            assert_eq!(super::encrypted_tunnel(&network), between_hosts);
        }
    }
}
