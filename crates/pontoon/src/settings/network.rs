//! Parses the options about networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result, bail};
use cnm::driver::Firewall;
use ipnet::IpNet;

use super::options::Options;

pub fn mtu(options: &Options) -> Result<u32> {
    let Some(text) = options.value("mtu") else {
        return Ok(1500);
    };
    let mtu: u32 = text
        .parse()
        .with_context(|| format!("invalid --mtu \"{text}\""))?;
    match mtu {
        0 => Ok(1500),
        68..=65535 => Ok(mtu),
        _ => bail!("invalid --mtu {mtu}: want 68 to 65535"),
    }
}

pub fn docker_esp(options: &Options) -> Result<bool> {
    match options.non_empty("esp-format").as_deref() {
        None | Some("udp") => Ok(false),
        Some("docker") => Ok(true),
        Some(other) => bail!("invalid --esp-format \"{other}\": want udp or docker"),
    }
}

pub fn fast_path(options: &Options) -> Result<bool> {
    match options.non_empty("fast-path").as_deref() {
        None | Some("on") => Ok(true),
        Some("off") => Ok(false),
        Some(other) => bail!("invalid --fast-path \"{other}\": want on or off"),
    }
}

pub fn default_bridge(options: &Options) -> Result<cnm::DefaultBridge> {
    let address = |flag: &str| -> Result<Option<IpAddr>> {
        let parse = |text: String| {
            text.parse()
                .with_context(|| format!("invalid --{flag} \"{text}\""))
        };
        options.non_empty(flag).map(parse).transpose()
    };
    let device = options.non_empty("bridge");
    for conflicting in ["bip", "bip6"] {
        if device.is_some() && options.non_empty(conflicting).is_some() {
            bail!(
                "you specified -b & --{conflicting}, mutually exclusive options: please specify only one"
            );
        }
    }
    Ok(cnm::DefaultBridge {
        leased: false,
        disabled: device.as_deref() == Some("none"),
        device: device.filter(|name| name != "none"),
        bip: options.non_empty("bip"),
        bip6: options.non_empty("bip6"),
        fixed_cidr: options.non_empty("fixed-cidr"),
        fixed_cidr_v6: options.non_empty("fixed-cidr-v6"),
        gateway: address("default-gateway")?,
        gateway_v6: address("default-gateway-v6")?,
        ipv6: options.bool("ipv6", false),
        icc: options.bool("icc", true),
        masquerade: options.bool("ip-masq", true),
    })
}

/// A flannel network that gives the default bridge its subnet.
#[derive(Clone, Debug)]
pub struct SubnetLease {
    pub store: kv::Location,
    pub store_options: kv::Options,
    pub interface: Option<String>,
}

pub fn subnet_lease(options: &Options) -> Result<Option<SubnetLease>> {
    let store_options = options.store_options("subnet-lease-opts")?;
    let Some(text) = options.non_empty("subnet-lease") else {
        if options.is_set("subnet-lease-opts") {
            bail!("--subnet-lease-opt needs --subnet-lease");
        }
        return Ok(None);
    };
    for conflicting in [
        "bip",
        "bip6",
        "bridge",
        "mtu",
        "fixed-cidr",
        "fixed-cidr-v6",
    ] {
        if options.non_empty(conflicting).is_some() {
            bail!(
                "--subnet-lease sets the default bridge's addresses and MTU: leave out --{conflicting}"
            );
        }
    }
    let store = text.parse();
    Ok(Some(SubnetLease {
        store: store.with_context(|| format!("invalid --subnet-lease \"{text}\""))?,
        store_options,
        interface: options.non_empty("subnet-lease-iface"),
    }))
}

pub fn firewall(options: &Options) -> Result<Firewall> {
    let firewall = Firewall {
        ipv4: options.bool("iptables", true),
        ipv6: options.bool("ip6tables", true),
        forward: options.bool("ip-forward", true),
        forward_no_drop: options.bool("ip-forward-no-drop", false),
        direct: options.bool("allow-direct-routing", false),
        accept_mark: match options.non_empty("bridge-accept-fwmark") {
            None => None,
            Some(text) => Some(packet_mark(&text).with_context(|| {
                format!("invalid --bridge-accept-fwmark \"{text}\": want mark or mark/mask")
            })?),
        },
        host_policy: match options.value("firewall-policy").as_deref() {
            None | Some("host") => true,
            Some("always") => false,
            Some(other) => bail!("invalid --firewall-policy \"{other}\": want always or host"),
        },
        expects_input_rules: options.value("firewall-policy").as_deref() == Some("host"),
        any_vxlan_sender: match options.value("vxlan-senders").as_deref() {
            None | Some("known") => false,
            Some("any") => true,
            Some(other) => bail!("invalid --vxlan-senders \"{other}\": want known or any"),
        },
    };
    if !firewall.ipv4 && !options.bool("icc", true) {
        bail!(
            "you specified --iptables=false with --icc=false: without iptables rules, containers cannot be isolated from each other"
        );
    }
    Ok(firewall)
}

/// Parses a mark and mask, such as `0x1` or `1/0xff`.
fn packet_mark(text: &str) -> Result<(u32, u32)> {
    let number = |text: &str| match text.strip_prefix("0x") {
        Some(hex) => u32::from_str_radix(hex, 16),
        None => text.parse(),
    };
    Ok(match text.split_once('/') {
        Some((mark, mask)) => (number(mark)?, number(mask)?),
        None => (number(text)?, u32::MAX),
    })
}

/// Parses the address that ports are published on by default (`--ip`).
pub fn publish_address(options: &Options) -> Result<IpAddr> {
    let text = options.non_empty("ip").unwrap_or_else(|| "0.0.0.0".into());
    text.parse()
        .with_context(|| format!("invalid --ip \"{text}\""))
}

/// Parses the default address of services' ports (`--ingress-ip`).
pub fn ingress_address(options: &Options) -> Result<IpAddr> {
    let Some(text) = options.non_empty("ingress-ip") else {
        return publish_address(options);
    };
    text.parse()
        .with_context(|| format!("invalid --ingress-ip \"{text}\""))
}

pub fn host_gateway(options: &Options) -> Result<Vec<IpAddr>> {
    let addresses = options.comma_list("host-gateway-ips");
    let parse = |text: &String| {
        text.parse()
            .with_context(|| format!("{text} is not an IP address"))
    };
    addresses.iter().map(parse).collect()
}

pub fn excluded_subnets(options: &Options) -> Result<Vec<IpNet>> {
    let subnets = options.list("exclude-subnets");
    let parse = |text: &String| {
        text.parse().with_context(|| {
            format!("invalid --exclude-subnet \"{text}\": want a subnet like 10.0.0.0/8")
        })
    };
    subnets.iter().map(parse).collect()
}

pub fn address_pools(options: &Options) -> Result<Vec<ipam::DefaultPool>> {
    let pools = options.list("default-address-pools");
    pools.iter().map(|text| address_pool(text)).collect()
}

/// Parses `base=10.10.0.0/16,size=24`.
fn address_pool(text: &str) -> Result<ipam::DefaultPool> {
    let (mut base, mut size) = (None, None);
    for part in text.to_lowercase().split(',') {
        match part.split_once('=') {
            Some(("base", value)) => {
                let parsed = value.parse();
                base = Some(parsed.with_context(|| format!("invalid base pool \"{value}\""))?);
            }
            Some(("size", value)) => {
                let parsed = value.parse();
                size = Some(parsed.with_context(|| format!("invalid size value \"{value}\""))?);
            }
            _ => bail!(
                "invalid key '{part}' in default address pool \"{text}\": want base=CIDR,size=N"
            ),
        }
    }
    match (base, size) {
        (Some(base), Some(size)) => ipam::DefaultPool::new(base, size)
            .with_context(|| format!("default address pool \"{text}\"")),
        _ => bail!("default address pool \"{text}\" needs base and size"),
    }
}

/// Parses entries like `bridge=com.docker.network.driver.mtu=1400` into options by driver.
pub fn default_network_options(
    options: &Options,
) -> Result<BTreeMap<String, BTreeMap<String, String>>> {
    let mut by_driver = BTreeMap::<String, BTreeMap<_, _>>::new();
    for text in options.list("default-network-opts") {
        let parts = text.split_once('=').and_then(|(driver, option)| {
            let (key, value) = option.split_once('=')?;
            Some((driver, key, value))
        });
        let Some((driver, key, value)) = parts else {
            bail!("invalid --default-network-opt \"{text}\": want driver=key=value");
        };
        let driver = by_driver.entry(driver.to_owned()).or_default();
        driver.insert(key.to_owned(), value.to_owned());
    }
    Ok(by_driver)
}
