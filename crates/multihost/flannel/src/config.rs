//! The cluster's network configuration: the JSON value of `<prefix>/config` or of `net-conf.json`, which an administrator writes.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::Deserialize;
use serde_json::{Map, Value};
use thiserror::Error;

use crate::json;
use crate::pool::{Limits, Pool};

#[derive(Clone, Debug, PartialEq)]
pub struct NetworkConfig {
    pub v4: Option<Pool>,
    pub v6: Option<Pool>,
    pub backend: Backend,
    /// `EnableNFTables`: masquerade with nftables instead of iptables.
    pub nftables: bool,
}

/// How packets get to the containers of other hosts.
#[derive(Clone, Debug, PartialEq)]
pub enum Backend {
    /// Each packet is the payload of a UDP datagram. A process carries it, so this is the slowest one.
    Udp {
        port: u16,
    },
    Vxlan(Vxlan),
    /// Routes through the other hosts, which must be on the same link.
    HostGw,
    Ipip {
        direct_routing: bool,
    },
    WireGuard(WireGuard),
    /// Only leases subnets.
    Alloc,
    /// Routes in the tables of an Amazon VPC. Without `tables`, in that of the host's own subnet.
    AwsVpc {
        tables: Vec<String>,
    },
    /// Routes in Google's cloud.
    Gce,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase", default)]
pub struct Vxlan {
    pub vni: u32,
    pub port: u16,
    /// MTU of the underlay, if it is not that of the host's interface.
    pub mtu: Option<u32>,
    /// Hosts on the same link get plain routes.
    #[serde(rename = "directrouting")]
    pub direct_routing: bool,
    pub gbp: bool,
    pub learning: bool,
}

impl Default for Vxlan {
    fn default() -> Self {
        Self {
            vni: 1,
            port: 0,
            mtu: None,
            direct_routing: false,
            gbp: false,
            learning: false,
        }
    }
}

/// The kernel's own default.
const VXLAN_PORT: u16 = 8472;

#[derive(Clone, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase", default)]
pub struct WireGuard {
    #[serde(rename = "listenport")]
    pub port: u16,
    #[serde(rename = "listenportv6")]
    pub port_v6: u16,
    /// A key in base64 that all hosts share, in addition to their own ones.
    pub psk: String,
    /// Seconds between packets that keep a NAT entry alive; 0 for none.
    #[serde(rename = "persistentkeepaliveinterval")]
    pub keepalive: u16,
    pub mtu: Option<u32>,
    pub mode: WireGuardMode,
}

impl Default for WireGuard {
    fn default() -> Self {
        Self {
            port: 51820,
            port_v6: 51821,
            psk: String::new(),
            keepalive: 0,
            mtu: None,
            mode: WireGuardMode::Separate,
        }
    }
}

/// The shared key must not appear in a log.
impl std::fmt::Debug for WireGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WireGuard")
            .field("port", &self.port)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

/// Which IP family carries the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WireGuardMode {
    /// IPv4 carries IPv4 and IPv6 carries IPv6, on two devices.
    Separate,
    /// IPv4 unless only the IPv6 addresses are public.
    Auto,
    Ipv4,
    Ipv6,
}

#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("the network configuration is not valid: {0}")]
    Json(serde_json::Error),
    #[error("the network configuration has no {0}")]
    Missing(&'static str),
    #[error("invalid {0} in the network configuration: {1}")]
    Network(&'static str, String),
    #[error("backend {0} is not supported: {1}")]
    Backend(String, &'static str),
}

impl From<serde_json::Error> for ConfigError {
    fn from(error: serde_json::Error) -> Self {
        Self::Json(error)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
struct Document {
    #[serde(default = "yes")]
    enableipv4: bool,
    #[serde(default)]
    enableipv6: bool,
    #[serde(default)]
    enablenftables: bool,
    network: Option<Ipv4Net>,
    subnetlen: Option<u8>,
    subnetmin: Option<Ipv4Addr>,
    subnetmax: Option<Ipv4Addr>,
    ipv6network: Option<Ipv6Net>,
    ipv6subnetlen: Option<u8>,
    ipv6subnetmin: Option<Ipv6Addr>,
    ipv6subnetmax: Option<Ipv6Addr>,
    #[serde(default)]
    backend: Value,
}

fn yes() -> bool {
    true
}

impl NetworkConfig {
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::from_document(json::decode(text)?)
    }

    /// Ignores the limits of subnets, because Kubernetes assigns them.
    pub fn parse_for_kubernetes(text: &str) -> Result<Self, ConfigError> {
        let mut fields: Map<String, Value> = json::decode(text)?;
        fields.retain(|name, _| !name.trim_start_matches("ipv6").starts_with("subnet"));
        Self::from_document(json::from_value(fields.into())?)
    }

    fn from_document(document: Document) -> Result<Self, ConfigError> {
        let mut config = Self {
            v4: None,
            v6: None,
            backend: backend(document.backend)?,
            nftables: document.enablenftables,
        };
        if document.enableipv4 {
            let network = document.network.ok_or(ConfigError::Missing("Network"))?;
            let limits = Limits {
                subnet_len: document.subnetlen,
                first: document.subnetmin.map(Into::into),
                last: document.subnetmax.map(Into::into),
            };
            let pool = Pool::new(network.into(), limits);
            config.v4 = Some(pool.map_err(|why| ConfigError::Network("Network", why))?);
        }
        if document.enableipv6 {
            let network = document
                .ipv6network
                .ok_or(ConfigError::Missing("IPv6Network"))?;
            let limits = Limits {
                subnet_len: document.ipv6subnetlen,
                first: document.ipv6subnetmin.map(Into::into),
                last: document.ipv6subnetmax.map(Into::into),
            };
            let pool = Pool::new(network.into(), limits);
            config.v6 = Some(pool.map_err(|why| ConfigError::Network("IPv6Network", why))?);
        }
        match (&config.v4, &config.v6) {
            (None, None) => Err(ConfigError::Missing(
                "network: EnableIPv4 and EnableIPv6 are both false",
            )),
            _ => Ok(config),
        }
    }

    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        [&self.v4, &self.v6].into_iter().flatten()
    }

    /// Tells for each network whether it is IPv6.
    pub fn families(&self) -> impl Iterator<Item = bool> {
        self.networks().map(|network| network.addr().is_ipv6())
    }

    pub fn contains(&self, subnet: IpNet) -> bool {
        self.networks().any(|network| network.contains(&subnet))
    }

    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.pools().map(|pool| pool.network)
    }
}

fn backend(options: Value) -> Result<Backend, ConfigError> {
    if options.is_null() {
        return Ok(Backend::Udp { port: 8285 });
    }
    let name = json::field::<String>(&options, "Type")?
        .unwrap_or_default()
        .to_lowercase();
    let unsupported = |why| Err(ConfigError::Backend(name.clone(), why));
    Ok(match name.as_str() {
        "udp" => Backend::Udp {
            port: json::field(&options, "Port")?.unwrap_or(8285),
        },
        "vxlan" => {
            let mut vxlan: Vxlan = json::from_value(options)?;
            if vxlan.vni >= 1 << 24 {
                return unsupported("with a VNI above 16777215");
            }
            if vxlan.port == 0 {
                vxlan.port = VXLAN_PORT;
            }
            Backend::Vxlan(vxlan)
        }
        "host-gw" => Backend::HostGw,
        "ipip" => Backend::Ipip {
            direct_routing: json::field(&options, "DirectRouting")?.unwrap_or_default(),
        },
        "wireguard" => Backend::WireGuard(json::from_value(options)?),
        "alloc" => Backend::Alloc,
        "aws-vpc" => {
            let tables = match options["routetableid"].clone() {
                Value::Null => Vec::new(),
                Value::String(table) => vec![table],
                tables => serde_json::from_value(tables)?,
            };
            Backend::AwsVpc { tables }
        }
        "gce" => Backend::Gce,
        "ipsec" => return unsupported("use wireguard, which encrypts too"),
        "ali-vpc" | "tencent-vpc" => return unsupported("use vxlan, which works in every cloud"),
        "extension" => return unsupported("no commands are run for leases"),
        "" => return Err(ConfigError::Missing("Backend.Type")),
        _ => {
            return unsupported("want udp, vxlan, host-gw, ipip, wireguard, alloc, aws-vpc or gce");
        }
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_in_any_case() {
        let config = NetworkConfig::parse(
            r#"{"network": "10.5.0.0/16", "SUBNETLEN": 26, "SubnetMin": null, "unknown": 1,
                "Backend": {"type": "VXLAN", "vni": 7, "DirectRouting": true}}"#,
        )
        .unwrap();
        assert_eq!(config.v4.unwrap().subnet_len, 26);
        let vxlan = Vxlan {
            vni: 7,
            port: 8472,
            direct_routing: true,
            ..Vxlan::default()
        };
        assert_eq!(config.backend, Backend::Vxlan(vxlan));
    }

    #[test]
    fn settings_without_effect_are_not_checked() {
        let text = r#"{"Network": "10.5.0.0/23", "SubnetLen": 24, "Backend": {"Type": "host-gw", "Port": ""}}"#;
        NetworkConfig::parse_for_kubernetes(text).unwrap();
        NetworkConfig::parse(text).unwrap_err();
        let error = NetworkConfig::parse_for_kubernetes(&text.replace("host-gw", "vxlan"));
        assert!(
            error
                .unwrap_err()
                .to_string()
                .contains("port: invalid type")
        );
    }

    #[test]
    fn backend_is_udp_unless_given() {
        let config = NetworkConfig::parse(r#"{"Network": "10.5.0.0/16"}"#).unwrap();
        assert_eq!(config.backend, Backend::Udp { port: 8285 });
    }

    #[test]
    fn dual_stack_and_lists_of_route_tables() {
        let config = NetworkConfig::parse(
            r#"{"EnableIPv4": false, "EnableIPv6": true, "IPv6Network": "fc00::/48",
                "Backend": {"Type": "aws-vpc", "RouteTableID": ["rtb-1", "rtb-2"]}}"#,
        )
        .unwrap();
        assert_eq!(config.v4, None);
        assert_eq!(config.v6.unwrap().subnet_len, 64);
        assert_eq!(
            config.backend,
            Backend::AwsVpc {
                tables: vec!["rtb-1".into(), "rtb-2".into()]
            }
        );
    }

    #[test]
    fn errors_say_what_is_wrong() {
        for (text, expected) in [
            ("{}", "the network configuration has no Network"),
            (
                r#"{"Network":"10.5.0.0/30"}"#,
                "invalid Network in the network configuration: 10.5.0.0/30 is too small: want at most /28",
            ),
            (
                r#"{"Network":"10.5.0.0/16","Backend":{"Type":"ipsec"}}"#,
                "backend ipsec is not supported: use wireguard, which encrypts too",
            ),
            (
                "[",
                "the network configuration is not valid: EOF while parsing a list at line 1 column 1",
            ),
        ] {
            assert_eq!(
                NetworkConfig::parse(text).unwrap_err().to_string(),
                expected
            );
        }
    }

    #[test]
    fn shared_key_is_not_shown() {
        let text = r#"{"Network":"10.5.0.0/16","Backend":{"Type":"wireguard","PSK":"secret"}}"#;
        assert!(!format!("{:?}", NetworkConfig::parse(text).unwrap()).contains("secret"));
    }
}
