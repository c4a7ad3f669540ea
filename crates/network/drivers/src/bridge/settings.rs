//! The settings of a bridge network: its driver options, checked, and its subnets.

use std::net::IpAddr;

use cnm::model::{Network, Pool};
use engine_types::{Error, Result};

use crate::options::{self, boolean, invalid_value};

/// `gateway_mode_ipv4` and `gateway_mode_ipv6`: how containers reach the outside, and how they are reached from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GatewayMode {
    /// Containers connect to the outside with the host's address. Published ports are ports of the host.
    Nat,
    /// Like [`Self::Nat`], and all ports are open at the containers' own addresses.
    Unprotected,
    /// No translation: published ports are open at the containers' own addresses.
    Routed,
    /// The host has no address on the bridge. For internal networks only.
    Isolated,
}

pub(super) struct Settings {
    pub bridge: String,
    pub icc: bool,
    pub masquerade: bool,
    pub mtu: Option<u32>,
    pub host_binding: Option<IpAddr>,
    pub inhibit_ipv4: bool,
    /// Interfaces of the host from which published ports are open at the containers' own addresses.
    pub trusted: Vec<String>,
    default_bridge: bool,
    /// For IPv4 and IPv6, like `source`.
    mode: [GatewayMode; 2],
    source: [Option<IpAddr>; 2],
}

/// The options that a bridge network may have, including some that only other crates read.
const SUPPORTED: [&str; 17] = [
    options::DEFAULT_BRIDGE,
    options::ENABLE_IPV4,
    options::ENABLE_IPV6,
    options::BRIDGE_NAME,
    options::ENABLE_ICC,
    options::ENABLE_MASQUERADE,
    options::MTU,
    options::HOST_BINDING,
    options::GATEWAY_MODE_4,
    options::GATEWAY_MODE_6,
    options::INHIBIT_IPV4,
    options::TRUSTED,
    options::HOST_IPV4,
    options::HOST_IPV6,
    options::IFACE_PREFIX,
    options::ANNOUNCEMENTS,
    options::ANNOUNCEMENT_INTERVAL,
];

impl Settings {
    /// Reads and checks the options that a user gave.
    pub fn read(network: &Network) -> Result<Self> {
        // Docker ignores options that it does not know. Ignoring one of Docker's own would mislead the user.
        let unsupported = |key: &&String| {
            key.starts_with("com.docker.network.") && !SUPPORTED.contains(&key.as_str())
        };
        if let Some(key) = network.options.keys().find(unsupported) {
            return Err(Error::invalid(format!(
                "bridge driver option {key} is not supported"
            )));
        }
        let bridge = match network.option(options::BRIDGE_NAME) {
            Some(name) => checked_name(options::BRIDGE_NAME, name)?,
            None => format!("br-{:.12}", network.id),
        };
        if let Some(prefix) = network.option(options::IFACE_PREFIX) {
            // The interface's number follows the prefix.
            checked_name(options::IFACE_PREFIX, &format!("{prefix}00"))?;
        }
        let trusted = network.option(options::TRUSTED).unwrap_or_default();
        let trusted = trusted.split(':').filter(|name| !name.is_empty());
        let mode = [
            mode(network, options::GATEWAY_MODE_4)?,
            mode(network, options::GATEWAY_MODE_6)?,
        ];
        if mode.contains(&GatewayMode::Isolated) && !network.internal {
            return Err(Error::system(
                "gateway mode 'isolated' can only be used for an internal network",
            ));
        }
        Ok(Self {
            bridge,
            icc: boolean(network, options::ENABLE_ICC, true)?,
            masquerade: boolean(network, options::ENABLE_MASQUERADE, true)?,
            mtu: options::mtu(network)?,
            host_binding: address(network, options::HOST_BINDING)?,
            inhibit_ipv4: boolean(network, options::INHIBIT_IPV4, false)?,
            trusted: trusted
                .map(|name| checked_name(options::TRUSTED, name))
                .collect::<Result<_>>()?,
            default_bridge: is_default_bridge(network),
            mode,
            source: [
                address(network, options::HOST_IPV4)?.filter(IpAddr::is_ipv4),
                address(network, options::HOST_IPV6)?.filter(IpAddr::is_ipv6),
            ],
        })
    }

    /// The settings of a stored network, whose options were checked when it was created.
    pub fn of_stored(network: &Network) -> Self {
        Self::read(network).unwrap_or_else(|error| {
            tracing::error!(network = %network.id, %error, "invalid driver options in a stored network: using restrictive defaults");
            Self {
                bridge: format!("br-{:.12}", network.id),
                icc: false,
                masquerade: false,
                mtu: None,
                host_binding: None,
                inhibit_ipv4: false,
                trusted: Vec::new(),
                default_bridge: is_default_bridge(network),
                mode: [GatewayMode::Nat; 2],
                source: [None; 2],
            }
        })
    }

    pub fn mode(&self, v6: bool) -> GatewayMode {
        self.mode[usize::from(v6)]
    }

    /// The source address of packets to the outside. `None`: the address of the interface that they leave by.
    pub fn source(&self, v6: bool) -> Option<IpAddr> {
        self.source[usize::from(v6)]
    }

    /// Whether legacy links (`docker run --link`) open ports between containers. They do on the default bridge, if its
    /// containers cannot reach each other anyway.
    pub fn has_legacy_links(&self) -> bool {
        self.default_bridge && !self.icc
    }
}

/// The network's subnets of one IP family.
pub(super) fn pools(network: &Network, v6: bool) -> impl Iterator<Item = &Pool> {
    let pools = network.pools.iter();
    pools.filter(move |pool| pool.subnet.addr().is_ipv6() == v6)
}

fn is_default_bridge(network: &Network) -> bool {
    network.option(options::DEFAULT_BRIDGE) == Some("true")
}

fn mode(network: &Network, key: &str) -> Result<GatewayMode> {
    Ok(match network.option(key) {
        None | Some("nat") => GatewayMode::Nat,
        Some("nat-unprotected") => GatewayMode::Unprotected,
        Some("routed") => GatewayMode::Routed,
        Some("isolated") => GatewayMode::Isolated,
        Some(mode) => {
            return Err(invalid_value(
                key,
                mode,
                &format!("unknown gateway mode {mode}"),
            ));
        }
    })
}

fn address(network: &Network, key: &str) -> Result<Option<IpAddr>> {
    let Some(text) = network.option(key) else {
        return Ok(None);
    };
    let address = text
        .parse()
        .map_err(|_| invalid_value(key, text, "nil ip"))?;
    Ok(Some(address))
}

/// Checks that the kernel accepts `name` for a link.
fn checked_name(key: &str, name: &str) -> Result<String> {
    let valid = (1..=15).contains(&name.len())
        && !matches!(name, "." | "..")
        && name
            .bytes()
            .all(|b| b.is_ascii_graphic() && b != b'/' && b != b':');
    match valid {
        true => Ok(name.to_string()),
        false => Err(invalid_value(
            key,
            name,
            "not the name of a network interface: 1 to 15 printable characters without / and :",
        )),
    }
}
