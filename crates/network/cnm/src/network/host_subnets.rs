use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use engine_types::Result;
use ipnet::IpNet;
use netstate::Ns;

use crate::context::Context;
use crate::resolv_conf::ResolvConf;

/// Subnets that default pools must not overlap: those that the host has routes to, its name servers, and those that the
/// administrator excludes.
pub(crate) async fn reserved_subnets(context: &Context) -> Result<Vec<IpNet>> {
    let routes = context.run_in(&Ns::Host, routes).await;
    let mut subnets = routes.unwrap_or_default();
    subnets.extend(&context.config.excluded);
    let (conf, _) = ResolvConf::behind_stub()?;
    subnets.extend(conf.nameservers.iter().map(|server| IpNet::from(server.ip)));
    Ok(subnets)
}

/// Destinations of the routes in the calling thread's network namespace, without default routes.
pub fn routes() -> Vec<IpNet> {
    let [v4, v6] = ["route", "ipv6_route"].map(|file| {
        std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default()
    });
    let v4 = v4.lines().skip(1).filter_map(parse_route);
    v4.chain(v6.lines().filter_map(parse_route_v6)).collect()
}

/// Reads a line of `/proc/net/ipv6_route`. Multicast routes are left out, because every interface has one.
fn parse_route_v6(line: &str) -> Option<IpNet> {
    let mut fields = line.split_whitespace();
    let address = Ipv6Addr::from(u128::from_str_radix(fields.next()?, 16).ok()?);
    let prefix = u8::from_str_radix(fields.next()?, 16).ok()?;
    (prefix > 0 && !address.is_multicast()).then(|| IpNet::new(address.into(), prefix).ok())?
}

/// Reads a line of `/proc/net/route`. Destination and mask are hexadecimal, in the machine's byte order.
pub(crate) fn parse_route(line: &str) -> Option<IpNet> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let address = |i: usize| {
        let number = u32::from_str_radix(fields.get(i)?, 16).ok()?;
        Some(Ipv4Addr::from(number.to_ne_bytes()))
    };
    let (destination, mask) = (address(1)?, address(7)?);
    let prefix = u32::from(mask).leading_ones() as u8;
    (prefix > 0).then(|| IpNet::new(IpAddr::V4(destination), prefix).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_parsed() {
        let text = |found: Option<IpNet>| found.map(|net| net.to_string());
        let v6 = |line: &str| text(parse_route_v6(&format!("{line} {:032x} 00 0", 0)));
        assert_eq!(
            v6("fd000091000000000000000000000000 40"),
            Some("fd00:91::/64".into())
        );
        assert_eq!(v6("00000000000000000000000000000000 00"), None);
        assert_eq!(v6("ff000000000000000000000000000000 08"), None);
        assert_eq!(v6("garbage"), None);
        let v4 = |destination: u32, mask: u32| {
            let number = |n: u32| u32::from_ne_bytes(n.to_be_bytes());
            text(parse_route(&format!(
                "eth0 {:08X} 0 1 0 0 0 {:08X} 0",
                number(destination),
                number(mask)
            )))
        };
        assert_eq!(v4(0x0a5a_0200, 0xffff_ff00), Some("10.90.2.0/24".into()));
        assert_eq!(v4(0, 0), None);
    }
}
