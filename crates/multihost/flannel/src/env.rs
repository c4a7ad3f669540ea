//! The files for the container engine: `subnet.env`, and its options in the form that service managers read.

use std::fmt::Write as _;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::config::NetworkConfig;
use crate::lease::Subnets;

pub const DEFAULT_FILE: &str = "/run/flannel/subnet.env";

/// What the container engine has to know.
#[derive(Clone, Debug, PartialEq)]
pub struct EngineSettings {
    /// Addresses of the engine's bridge: the first of each leased subnet.
    pub bridge: Vec<IpNet>,
    pub mtu: u32,
    /// Whether this agent masquerades, so that the engine must not.
    pub masquerade: bool,
}

/// Returns the value of a variable in a `subnet.env`.
pub(crate) fn variable<'a>(subnet_env: &'a str, key: &str) -> Option<&'a str> {
    let mut lines = subnet_env.lines();
    let value = lines.find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='))?;
    Some(value.trim_matches(['"', '\'']))
}

/// Returns the cluster's networks in a `subnet.env`, or `None` if one is invalid.
pub(crate) fn networks(subnet_env: &str) -> Option<Vec<IpNet>> {
    let lists = ["FLANNEL_NETWORK", "FLANNEL_IPV6_NETWORK"].map(|key| variable(subnet_env, key));
    let networks = lists.into_iter().flatten().flat_map(|list| list.split(','));
    networks.map(|text| text.trim().parse().ok()).collect()
}

/// Returns the addresses that follow the subnet's own: the bridge's, then those of containers.
pub(crate) fn host_addresses(subnet: IpNet) -> impl Iterator<Item = IpAddr> {
    // `hosts` leaves out the subnet's own address for IPv4 only.
    subnet.hosts().skip(usize::from(subnet.addr().is_ipv6()))
}

impl EngineSettings {
    pub fn new(subnets: Subnets, mtu: u32, masquerade: bool) -> Self {
        let bridge = subnets.iter().filter_map(|subnet| {
            IpNet::new(host_addresses(subnet).next()?, subnet.prefix_len()).ok()
        });
        Self {
            bridge: bridge.collect(),
            mtu,
            masquerade,
        }
    }

    /// Reads a `subnet.env`.
    pub fn parse(subnet_env: &str) -> Option<Self> {
        let value = |key| variable(subnet_env, key);
        let subnets = ["FLANNEL_SUBNET", "FLANNEL_IPV6_SUBNET"]
            .into_iter()
            .filter_map(value);
        let bridge: Vec<IpNet> = subnets
            .filter_map(|subnet| subnet.trim().parse().ok())
            .collect();
        let mtu = value("FLANNEL_MTU")?.trim().parse().ok()?;
        let masquerade = value("FLANNEL_IPMASQ")?
            .trim()
            .to_lowercase()
            .parse()
            .ok()?;
        (!bridge.is_empty()).then_some(Self {
            bridge,
            mtu,
            masquerade,
        })
    }

    pub fn subnets(&self) -> Subnets {
        self.bridge.iter().copied().collect()
    }

    /// The text of `subnet.env`.
    pub fn subnet_env(&self, config: &NetworkConfig) -> String {
        let mut text = String::new();
        for (pool, bridge) in config.pools().zip(&self.bridge) {
            let family = if pool.network.addr().is_ipv6() {
                "IPV6_"
            } else {
                ""
            };
            let _ = writeln!(text, "FLANNEL_{family}NETWORK={}", pool.network);
            let _ = writeln!(text, "FLANNEL_{family}SUBNET={bridge}");
        }
        let _ = writeln!(
            text,
            "FLANNEL_MTU={}\nFLANNEL_IPMASQ={}",
            self.mtu, self.masquerade
        );
        text
    }

    /// The text that flannel's `mk-docker-opts.sh` writes. `key` is the name of the variable with all options.
    pub fn docker_options(&self, key: &str) -> String {
        let mut text = String::new();
        let mut all = String::new();
        let v4 = self.bridge.iter().find(|address| address.addr().is_ipv4());
        for (name, option) in [
            ("BIP", v4.map(|address| format!("--bip={address}"))),
            ("IPMASQ", Some(format!("--ip-masq={}", !self.masquerade))),
            ("MTU", Some(format!("--mtu={}", self.mtu))),
        ] {
            let Some(option) = option else { continue };
            let _ = writeln!(text, "DOCKER_OPT_{name}=\"{option}\"");
            let _ = write!(all, " {option}");
        }
        let _ = writeln!(text, "{key}=\"{all}\"");
        text
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    #[test]
    fn files_are_those_of_flannel_and_can_be_read_back() {
        let config = r#"{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48"}"#;
        let config = NetworkConfig::parse(config).unwrap();
        let subnets = Subnets::parse("10.5.34.0-24&fc00:0:0:5::-64").unwrap();
        let settings = EngineSettings::new(subnets, 1450, true);
        let text = settings.subnet_env(&config);
        assert_eq!(
            text,
            "FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.34.1/24\nFLANNEL_IPV6_NETWORK=fc00::/48\n\
             FLANNEL_IPV6_SUBNET=fc00:0:0:5::1/64\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n"
        );
        assert_eq!(EngineSettings::parse(&text), Some(settings.clone()));
        assert_eq!(settings.subnets(), subnets);
        let with_flag = |flag| EngineSettings::parse(&text.replace("true", flag));
        assert_eq!(
            [with_flag("\"True\""), with_flag("")],
            [Some(settings.clone()), None]
        );
        assert_eq!(
            EngineSettings::parse("FLANNEL_SUBNET=\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n"),
            None
        );
        assert_eq!(
            settings.docker_options("DOCKER_OPTS"),
            "DOCKER_OPT_BIP=\"--bip=10.5.34.1/24\"\nDOCKER_OPT_IPMASQ=\"--ip-masq=false\"\nDOCKER_OPT_MTU=\"--mtu=1450\"\n\
             DOCKER_OPTS=\" --bip=10.5.34.1/24 --ip-masq=false --mtu=1450\"\n"
        );
    }
}
