//! Options of a container's interface: its name, sysctls and link-local addresses.

use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use ipnet::IpNet;

const IFNAME: &str = "com.docker.network.endpoint.ifname";
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// Stands for the interface's name in sysctls. The CLI's long syntax converts it to lower case.
const PLACEHOLDER: &str = "IFNAME";

/// The interface name that the user chose.
pub(crate) fn interface_name(settings: &EndpointSettings) -> Option<&str> {
    option(settings, IFNAME)
}

/// Fails if no interface can have this name.
pub(crate) fn check_interface_name(name: &str) -> Result<&str> {
    let allowed = |b: u8| b.is_ascii_graphic() && b != b'/' && b != b':';
    let is_valid = (1..=15).contains(&name.len())
        && !matches!(name, "." | ".." | "lo")
        && name.bytes().all(allowed);
    match is_valid {
        true => Ok(name),
        false => Err(Error::invalid(format!("invalid interface name: {name}"))),
    }
}

/// The sysctls that the user set, see [`parse_sysctl`]. Invalid ones are left out.
pub(crate) fn interface_sysctls(settings: &EndpointSettings) -> impl Iterator<Item = [&str; 3]> {
    sysctls(settings).filter_map(parse_sysctl)
}

/// Whether the sysctls disable IPv6 on the interface. The kernel then refuses its IPv6 addresses.
pub(crate) fn disables_ipv6(settings: &EndpointSettings) -> bool {
    interface_sysctls(settings).any(|[table, key, value]| {
        (table, key) == ("net.ipv6.conf", "disable_ipv6")
            && value.parse::<i32>().is_ok_and(|n| n != 0)
    })
}

/// Returns what is wrong with the sysctls, if anything.
pub(crate) fn sysctl_fault(settings: &EndpointSettings) -> Option<String> {
    let invalid = sysctls(settings).find(|sysctl| parse_sysctl(sysctl).is_none())?;
    Some(format!(
        "invalid sysctl {invalid:?} in {SYSCTLS}: want net.<family>.<table>.IFNAME.<key>=<value>"
    ))
}

pub(crate) fn link_local_addresses(settings: &EndpointSettings) -> impl Iterator<Item = IpNet> {
    let config = settings.ipam_config.iter();
    let addresses = config.flat_map(|c| c.link_local_ips.iter().flatten());
    addresses.filter_map(|address| {
        let ip = address.get()?;
        IpNet::new(ip, if ip.is_ipv4() { 16 } else { 64 }).ok()
    })
}

fn option<'a>(settings: &'a EndpointSettings, key: &str) -> Option<&'a str> {
    settings.driver_opts.as_ref()?.get(key).map(String::as_str)
}

fn sysctls(settings: &EndpointSettings) -> impl Iterator<Item = &str> {
    let list = option(settings, SYSCTLS).unwrap_or_default().split(',');
    list.map(str::trim).filter(|sysctl| !sysctl.is_empty())
}

/// Splits `net.ipv4.conf.IFNAME.log_martians=1` into `net.ipv4.conf`, `log_martians` and `1`.
pub(crate) fn parse_sysctl(sysctl: &str) -> Option<[&str; 3]> {
    let (key, value) = sysctl.split_once('=')?;
    let at = key.to_ascii_uppercase().find(&format!(".{PLACEHOLDER}."))?;
    let (before, after) = (key.get(..at)?, key.get(at + PLACEHOLDER.len() + 2..)?);
    let is_plain = |text: &str| {
        let mut parts = text.split('.');
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        parts.all(|part| !part.is_empty() && part.chars().all(allowed))
    };
    let known = ["net.ipv4.", "net.ipv6.", "net.mpls."];
    let known = known.iter().any(|prefix| before.starts_with(prefix));
    (known && is_plain(before) && is_plain(after) && !value.is_empty())
        .then_some([before, after, value])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysctls_name_the_interface() {
        for (text, expected) in [
            (
                "net.ipv4.conf.IFNAME.log_martians=1",
                Some(["net.ipv4.conf", "log_martians", "1"]),
            ),
            (
                "net.ipv6.conf.ifname.accept_ra=2",
                Some(["net.ipv6.conf", "accept_ra", "2"]),
            ),
            (
                "net.mpls.conf.IFNAME.input=1",
                Some(["net.mpls.conf", "input", "1"]),
            ),
            ("net.ipv4.conf.eth0.log_martians=1", None),
            ("net.ipv4.conf.IFNAME.log_martians", None),
            ("net.ipv4.conf.IFNAME.=1", None),
            ("net.ipv4.conf.IFNAME.../../x=1", None),
            ("kernel.conf.IFNAME.x=1", None),
        ] {
            assert_eq!(parse_sysctl(text), expected, "{text}");
        }
    }
}
