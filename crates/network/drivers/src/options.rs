//! Driver options (`-o`): their names, and values parsed as Docker parses them.

use cnm::model::Network;
use cnm::model::option::ENCRYPTED;
pub use cnm::model::option::{
    ANNOUNCEMENT_INTERVAL, ANNOUNCEMENTS, ENABLE_IPV4, ENABLE_IPV6, MTU, MULTICAST, PREFER_HEALTHY,
};
use engine_types::syntax::parse_bool;
use engine_types::{Error, Result};

pub const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
pub const ENABLE_ICC: &str = "com.docker.network.bridge.enable_icc";
pub const ENABLE_MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
pub const DEFAULT_BRIDGE: &str = "com.docker.network.bridge.default_bridge";
pub const GATEWAY_MODE_4: &str = "com.docker.network.bridge.gateway_mode_ipv4";
pub const GATEWAY_MODE_6: &str = "com.docker.network.bridge.gateway_mode_ipv6";
pub const INHIBIT_IPV4: &str = "com.docker.network.bridge.inhibit_ipv4";
pub const TRUSTED: &str = "com.docker.network.bridge.trusted_host_interfaces";
pub const HOST_IPV4: &str = "com.docker.network.host_ipv4";
pub const HOST_IPV6: &str = "com.docker.network.host_ipv6";
pub const IFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";
pub const PARENT: &str = "parent";
pub const MACVLAN_MODE: &str = "macvlan_mode";
pub const IPVLAN_MODE: &str = "ipvlan_mode";
pub const IPVLAN_FLAG: &str = "ipvlan_flag";

/// The smallest MTU that IPv6 allows (RFC 8200).
pub const MIN_IPV6_MTU: u32 = 1280;

/// Docker's error for a value that cannot be parsed.
pub fn invalid_value(key: &str, value: &str, why: &str) -> Error {
    Error::invalid(format!("failed to parse {key} value: {value} ({why})"))
}

/// Parses like Go's `strconv.ParseBool`. An absent option has the value `default`.
pub fn boolean(network: &Network, key: &str, default: bool) -> Result<bool> {
    let Some(value) = network.option(key) else {
        return Ok(default);
    };
    parse_bool(value).ok_or_else(|| {
        let why = format!("strconv.ParseBool: parsing {value:?}: invalid syntax");
        invalid_value(key, value, &why)
    })
}

/// Whether packets between hosts are encrypted. As in Docker, the option's value does not matter.
pub fn is_encrypted(network: &Network) -> bool {
    network.option(ENCRYPTED).is_some()
}

/// Whether broadcasts and multicasts of an overlay network reach other hosts.
pub fn multicasts(network: &Network) -> bool {
    boolean(network, MULTICAST, false).unwrap_or(false)
}

/// The MTU option. `None` if it is absent or 0.
pub fn mtu(network: &Network) -> Result<Option<u32>> {
    let Some(value) = network.option(MTU) else {
        return Ok(None);
    };
    let number: i64 = value.parse().map_err(|_| {
        let why = format!("strconv.Atoi: parsing {value:?}: invalid syntax");
        invalid_value(MTU, value, &why)
    })?;
    let out_of_range = || Error::invalid(format!("invalid MTU number: {number}"));
    let number = u32::try_from(number).map_err(|_| out_of_range())?;
    match number {
        0 => Ok(None),
        68..=65535 => Ok(Some(number)),
        _ => Err(out_of_range()),
    }
}
