//! The network `bridge`, with the settings of the daemon's flags.

use std::net::IpAddr;

use engine_types::network::{CreateOptions, IPAM, IPAMConfig};
use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::Ns;

use crate::config::Config;
use crate::context::Context;
use crate::model::Network;
use crate::resolv_conf::parse_servers;

/// The flags of one family.
struct Family<'a> {
    bip: (&'a str, Option<&'a String>),
    fixed: (&'a str, Option<&'a String>),
    gateway: (&'a str, Option<IpAddr>),
    aux: &'a str,
    v6: bool,
}

/// Returns the options of the network `bridge`, or `None` if there is to be none.
pub(crate) async fn default_bridge(context: &Context) -> Result<Option<CreateOptions>> {
    let bridge = &context.config.bridge;
    if bridge.disabled {
        return Ok(None);
    }
    let addresses = match &bridge.device {
        Some(device) => {
            let device = device.clone();
            context
                .run_in(&Ns::Host, move || device_addresses(&device))
                .await??
        }
        None => Vec::new(),
    };
    options(&context.config, &addresses).map(Some)
}

/// Finds the mistakes that would keep a controller from starting in the caller's network namespace.
pub fn check_config(config: &Config) -> Result<()> {
    parse_servers(&config.dns)?;
    let bridge = &config.bridge;
    if bridge.disabled {
        return Ok(());
    }
    let addresses = bridge.device.as_deref().map(device_addresses).transpose()?;
    let subnets = options(config, &addresses.unwrap_or_default())?
        .ipam
        .and_then(|ipam| ipam.config);
    if bridge.ipv6 && config.mtu < 1280 {
        return Err(Error::invalid(format!(
            "invalid --mtu {}: IPv6 needs 1280",
            config.mtu
        )));
    }
    let has_subnet = subnets
        .iter()
        .flatten()
        .any(|c| c.subnet.is_of_family(false));
    let mut pools = match &config.default_address_pools[..] {
        [] => ipam::Pools::local(),
        configured => ipam::Pools::new(configured.to_vec()),
    };
    if !has_subnet && pools.take_default(false, &config.excluded).is_err() {
        return Err(Error::invalid(
            "no IPv4 address pool is left for the default bridge: add one, or give --bip",
        ));
    }
    Ok(())
}

fn device_addresses(device: &str) -> Result<Vec<IpNet>> {
    let all = if_addrs::get_if_addrs().map_err(Error::system)?.into_iter();
    let own = all.filter(|i| i.name == device).filter_map(|i| {
        let prefix = match &i.addr {
            if_addrs::IfAddr::V4(a) => a.prefixlen,
            if_addrs::IfAddr::V6(a) => a.prefixlen,
        };
        IpNet::new(i.ip(), prefix).ok()
    });
    let found: Vec<_> = own.collect();
    if found.iter().any(|a| a.addr().is_ipv4()) {
        return Ok(found);
    }
    Err(Error::forbidden(format!(
        "bridge device with non default name {device} must be created manually and have a valid IP address"
    )))
}

/// Whether a stored network has been created with these options. A subnet that was chosen by default does not matter.
pub(crate) fn has_options(network: &Network, options: &CreateOptions) -> bool {
    let ipam = options.ipam.clone().unwrap_or_default();
    network.options == options.options.clone().unwrap_or_default()
        && network.enable_ipv6 == options.enable_ipv6.unwrap_or(false)
        && network.ipam.config == ipam.config
}

/// Lists the options that only concern the firewall's rules, and so can change under running containers.
pub(crate) fn rule_options(config: &Config) -> [(String, String); 3] {
    let options = [
        ("enable_icc", config.bridge.icc.to_string()),
        ("enable_ip_masquerade", config.bridge.masquerade.to_string()),
        ("host_binding_ipv4", config.default_binding.to_string()),
    ];
    options.map(|(key, value)| (format!("com.docker.network.bridge.{key}"), value))
}

/// `existing` has the addresses of the bridge device, if the user has created it.
fn options(config: &Config, existing: &[IpNet]) -> Result<CreateOptions> {
    let bridge = &config.bridge;
    let mtu = config.mtu.to_string();
    let options = [
        ("bridge.default_bridge", "true"),
        ("bridge.name", bridge.device.as_deref().unwrap_or("docker0")),
        ("driver.mtu", &mtu),
    ];
    let families = [
        Family {
            bip: ("--bip", bridge.bip.as_ref()),
            fixed: ("--fixed-cidr", bridge.fixed_cidr.as_ref()),
            gateway: ("--default-gateway", bridge.gateway),
            aux: "DefaultGatewayIPv4",
            v6: false,
        },
        Family {
            bip: ("--bip6", bridge.bip6.as_ref()),
            fixed: ("--fixed-cidr-v6", bridge.fixed_cidr_v6.as_ref()),
            gateway: ("--default-gateway-v6", bridge.gateway_v6),
            aux: "DefaultGatewayIPv6",
            v6: true,
        },
    ];
    let mut configs = Vec::new();
    for family in families {
        let config = subnet(&family, existing)?;
        if !family.v6 || bridge.ipv6 {
            configs.extend(config);
        }
    }
    let named =
        options.map(|(key, value)| (format!("com.docker.network.{key}"), value.to_string()));
    Ok(CreateOptions {
        driver: "bridge".into(),
        enable_ipv6: Some(bridge.ipv6),
        ipam: Some(IPAM {
            driver: "default".into(),
            options: None,
            config: Some(configs).filter(|c| !c.is_empty()),
        }),
        options: Some(named.into_iter().chain(rule_options(config)).collect()),
        ..CreateOptions::default()
    })
}

/// Chooses the device's address whose subnet the containers use: one whose subnet contains their range `fixed`, or else one in
/// this range, or else the first.
fn device_address<'a>(existing: &'a [IpNet], fixed: Option<&IpNet>, v6: bool) -> Option<&'a IpNet> {
    let own = |a: &&IpNet| {
        // Every link has a link-local address.
        let link_local = matches!(a, IpNet::V6(a) if a.addr().is_unicast_link_local());
        a.addr().is_ipv6() == v6 && !link_local
    };
    let own = || existing.iter().filter(own);
    let around = fixed.and_then(|fixed| own().find(|a| a.contains(&fixed.addr())));
    let inside = || fixed.and_then(|fixed| own().find(|a| fixed.contains(&a.addr())));
    around.or_else(inside).or_else(|| own().next())
}

/// The subnet of one family: the bridge's, or else the range of containers' addresses. `None` leaves it to the default pools.
fn subnet(family: &Family, existing: &[IpNet]) -> Result<Option<IPAMConfig>> {
    let parse = |(flag, value): (&str, Option<&String>)| -> Result<Option<IpNet>> {
        let Some(value) = value else { return Ok(None) };
        let parsed = value.parse::<IpNet>().ok();
        let fits = parsed.filter(|net| net.addr().is_ipv6() == family.v6);
        let bad = || {
            Error::invalid(format!(
                "invalid {flag} {value:?}: it must be an address with its prefix length"
            ))
        };
        fits.ok_or_else(bad).map(Some)
    };
    let (bip, fixed) = (parse(family.bip)?, parse(family.fixed)?);
    let device = device_address(existing, fixed.as_ref(), family.v6);
    let bridge = bip.as_ref().or(device);
    let (flag, gateway) = family.gateway;
    let Some(subnet) = bridge.map(IpNet::trunc).or(fixed.map(|f| f.trunc())) else {
        return match gateway {
            Some(_) => Err(Error::invalid(format!(
                "{flag} needs to know the subnet that it is in: give {} or {}",
                family.bip.0, family.fixed.0
            ))),
            None => Ok(None),
        };
    };
    if let Some(outside) = gateway.filter(|g| !subnet.contains(g)) {
        return Err(Error::invalid(format!(
            "invalid {flag} {outside}: it is not in {subnet}, the default bridge's subnet"
        )));
    }
    let mut range = fixed.filter(|_| bridge.is_some()).map(|f| f.trunc());
    if !family.v6 && bip.is_none() {
        // Docker also starts with such a range.
        range = range.filter(|range| {
            let fits = subnet.contains(range);
            if !fits {
                tracing::warn!(
                    "{} {range} has no effect: it is not in {subnet}, the default bridge's subnet",
                    family.fixed.0
                );
            }
            fits
        });
    }
    if let Some(outside) = range.filter(|r| !subnet.contains(r)) {
        return Err(Error::invalid(format!(
            "invalid {} {outside}: it is not in {subnet}, the default bridge's subnet",
            family.fixed.0
        )));
    }
    let aux = gateway.map(|g| (family.aux.to_string(), g.into()));
    Ok(Some(IPAMConfig {
        subnet: subnet.into(),
        ip_range: range.into(),
        gateway: bridge.map(|b| b.addr()).into(),
        auxiliary_addresses: aux.map(|aux| [aux].into()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::DefaultBridge;

    fn made(change: impl FnOnce(&mut DefaultBridge), existing: &[&str]) -> String {
        let mut config = Config::default();
        change(&mut config.bridge);
        let existing: Vec<IpNet> = existing.iter().map(|a| a.parse().unwrap()).collect();
        match options(&config, &existing) {
            Err(error) => error.message,
            Ok(made) => {
                let configs = made.ipam.unwrap().config.unwrap_or_default().into_iter();
                let one = |c: IPAMConfig| {
                    let aux = c.auxiliary_addresses.into_iter().flatten();
                    let aux = Vec::from_iter(aux.map(|(name, ip)| (name, ip.to_string())));
                    format!("{} {} {} {aux:?}", c.subnet, c.ip_range, c.gateway)
                };
                configs.map(one).collect::<Vec<_>>().join("; ")
            }
        }
    }

    #[test]
    fn flags_determine_the_subnets() {
        let some = |text: &str| Some(text.to_string());
        assert_eq!(made(|_| (), &[]), "");
        assert_eq!(
            made(|b| b.bip = some("10.1.0.9/16"), &[]),
            "10.1.0.0/16  10.1.0.9 []"
        );
        assert_eq!(
            made(|b| b.fixed_cidr = some("10.1.4.0/24"), &[]),
            "10.1.4.0/24   []"
        );
        let both = |b: &mut DefaultBridge| {
            b.bip = some("10.1.0.1/16");
            b.fixed_cidr = some("10.1.4.0/24");
            b.gateway = Some([10, 1, 0, 254].into());
        };
        assert_eq!(
            made(both, &[]),
            "10.1.0.0/16 10.1.4.0/24 10.1.0.1 [(\"DefaultGatewayIPv4\", \"10.1.0.254\")]"
        );
        let six = |b: &mut DefaultBridge| {
            b.bip6 = some("fd00::1/64");
            b.ipv6 = true;
        };
        assert_eq!(made(six, &[]), "fd00::/64  fd00::1 []");
        assert_eq!(
            made(
                |b| b.ipv6 = true,
                &["10.2.0.1/24", "fe80::1/64", "fd02::1/64"]
            ),
            "10.2.0.0/24  10.2.0.1 []; fd02::/64  fd02::1 []"
        );
    }

    #[test]
    fn the_device_address_that_fits_the_range_is_chosen() {
        let has = ["10.2.0.1/24", "10.3.0.1/16", "10.4.0.1/24"];
        for (fixed, expected) in [
            ("10.3.4.0/24", "10.3.0.0/16 10.3.4.0/24 10.3.0.1 []"),
            ("10.4.0.0/16", "10.4.0.0/24  10.4.0.1 []"),
            ("10.9.0.0/24", "10.2.0.0/24  10.2.0.1 []"),
        ] {
            let fixed = |b: &mut DefaultBridge| b.fixed_cidr = Some(fixed.into());
            assert_eq!(made(fixed, &has), expected);
        }
    }

    #[test]
    fn errors_name_the_flag() {
        let some = |text: &str| Some(text.to_string());
        assert_eq!(
            made(|b| b.bip = some("10.1.0.9"), &[]),
            "invalid --bip \"10.1.0.9\": it must be an address with its prefix length"
        );
        assert_eq!(
            made(|b| b.bip6 = some("10.1.0.9/8"), &[]),
            "invalid --bip6 \"10.1.0.9/8\": it must be an address with its prefix length"
        );
        let outside = |b: &mut DefaultBridge| {
            b.bip = some("10.1.0.1/16");
            b.fixed_cidr = some("10.2.4.0/24");
        };
        assert_eq!(
            made(outside, &[]),
            "invalid --fixed-cidr 10.2.4.0/24: it is not in 10.1.0.0/16, the default bridge's subnet"
        );
        assert_eq!(
            made(|b| b.gateway = Some([10, 1, 0, 1].into()), &[]),
            "--default-gateway needs to know the subnet that it is in: give --bip or --fixed-cidr"
        );
    }
}
