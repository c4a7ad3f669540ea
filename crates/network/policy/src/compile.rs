//! Turns rules into the tables in which a policy filter looks up a connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use packet_types::Ports;

use crate::rules::{Rules, Who};

/// Source addresses that any neighbour on a link can use.
const OF_NEIGHBOURS: [IpNet; 3] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 32)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 128)),
    IpNet::V6(Ipv6Net::new_assert(
        Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0),
        10,
    )),
];

/// Where a network ends.
#[derive(Clone, Debug, Default)]
pub struct Border {
    pub subnets: Vec<IpNet>,
    pub gateways: Vec<IpAddr>,
}

impl Border {
    /// Whether these are not addresses of the network's containers. The gateway's is that of the host, and of clients that it masquerades.
    pub fn is_outside(&self, addresses: IpNet) -> bool {
        let is_gateway = self
            .gateways
            .iter()
            .any(|gateway| IpNet::from(*gateway) == addresses);
        is_gateway
            || !self
                .subnets
                .iter()
                .chain(&OF_NEIGHBOURS)
                .any(|subnet| subnet.contains(&addresses))
    }
}

impl Rules {
    /// Returns the ports that are allowed by address. Each subnet also has those of the subnets that contain it.
    pub fn by_subnet(&self, border: &Border) -> BTreeMap<IpNet, BTreeSet<Ports>> {
        self.subnets(border).collect()
    }

    /// Returns the entries that replace those of [`Self::by_subnet`] in a subnet whose addresses stand for any client, by NAT.
    /// A rule for a wider range, such as `10.0.0.0/8`, contains that subnet only by chance, and would admit everybody.
    pub fn behind_nat(&self, nat: IpNet) -> BTreeMap<IpNet, BTreeSet<Ports>> {
        let by_chance = |wide: &IpNet| wide.prefix_len() > 0 && *wide != nat && wide.contains(&nat);
        let mut meant = self.clone();
        for rule in &mut meant.0 {
            rule.who
                .retain(|who| !matches!(who, Who::Subnet(wide) if by_chance(wide)));
        }
        let mut table = meant.by_subnet(&Border::default());
        let around = table.iter().rfind(|(subnet, _)| subnet.contains(&nat));
        table.insert(nat, around.map_or_default(|(_, ports)| ports.clone()));
        table.retain(|subnet, _| nat.contains(subnet));
        table
    }

    /// Whether [`Self::by_subnet`] and [`Self::by_pattern`] have more than this number of entries.
    pub(crate) fn exceeds(&self, entries: usize) -> bool {
        let Some(mut entries) = entries.checked_sub(self.pattern_entries()) else {
            return true;
        };
        self.subnets(&Border::default()).any(|(_, ports)| {
            let exceeds = ports.len() > entries;
            entries = entries.saturating_sub(ports.len());
            exceeds
        })
    }

    fn subnets<'a>(
        &self,
        border: &'a Border,
    ) -> impl Iterator<Item = (IpNet, BTreeSet<Ports>)> + use<'a> {
        let everywhere = [Ipv4Net::default().into(), Ipv6Net::default().into()];
        let edges = border
            .subnets
            .iter()
            .map(IpNet::trunc)
            .chain(border.gateways.iter().copied().map(IpNet::from));
        let edges = edges.chain(OF_NEIGHBOURS).chain(everywhere);
        let mut own: BTreeMap<IpNet, BTreeSet<Ports>> =
            edges.map(|subnet| (subnet, BTreeSet::new())).collect();
        let mut outside = BTreeSet::new();
        for rule in &self.0 {
            let mut add = |subnet| own.entry(subnet).or_default().extend(&rule.ports);
            for who in &rule.who {
                match who {
                    Who::Any => everywhere.into_iter().for_each(&mut add),
                    Who::Subnet(subnet) => add(*subnet),
                    Who::Outside => outside.extend(&rule.ports),
                    _ => {}
                }
            }
        }
        // A subnet sorts right before those in it.
        let mut around: Vec<(IpNet, BTreeSet<Ports>)> = Vec::new();
        own.into_iter().map(move |(subnet, mut ports)| {
            around.retain(|(wider, _)| wider.contains(&subnet));
            ports.extend(around.last().into_iter().flat_map(|(_, ports)| ports));
            around.push((subnet, ports.clone()));
            if border.is_outside(subnet) {
                ports.extend(&outside);
            }
            (subnet, ports)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rules::Peer;

    const RULE: &str = r"(any|outside|10\.0\.0\.0/(8|16|24|30)|10\.0\.[01]\.[0-5]|10\.0\.1\.0/24|0\.0\.0\.0/0|::/0|fd00::/(8|64)|fd00::[1-3])( on [1-3](-[3-4])?(/udp)?)?";
    const ADDRESS: &str = r"10\.[01]\.[01]\.[0-5]|192\.0\.2\.1|0\.0\.0\.0|(fd00|fd01|fe80)::[1-3]";

    #[test]
    fn only_rules_that_mean_them_admit_clients_behind_nat() {
        for (who, admits) in [
            ("10.0.0.0/8", false),
            ("10.0.0.0/16, 192.0.2.1", false),
            ("10.0.0.3", false),
            ("10.0.0.2", true),
            ("10.0.0.0/8, 10.0.0.0/24", true),
            ("0.0.0.0/0", true),
            ("outside", true),
            ("any", true),
        ] {
            let mut rules = Rules::default();
            rules.add(&format!("{who} on 80"), "", "").unwrap();
            let table = rules.behind_nat("10.0.0.0/24".parse().unwrap());
            let client = IpAddr::from([10, 0, 0, 2]);
            let (_, ports) = table
                .iter()
                .rfind(|(subnet, _)| subnet.contains(&client))
                .unwrap();
            assert_eq!(!ports.is_empty(), admits, "{who}");
        }
    }

    proptest! {
        #[test]
        fn the_most_specific_subnet_decides_like_the_rules(
            texts in proptest::collection::vec(RULE, 1..6), address in ADDRESS, port in 1..5u16, is_udp: bool,
        ) {
            let border = Border {
                subnets: vec!["10.0.0.0/24".parse().unwrap(), "fd00::/64".parse().unwrap()],
                gateways: vec![[10, 0, 0, 1].into()],
            };
            let mut rules = Rules::default();
            rules.add(&texts.join(";"), "", "").unwrap();
            let (address, protocol): (IpAddr, _) = (address.parse().unwrap(), if is_udp { 17 } else { 6 });
            let peer = Peer { address, identity: None, is_outside: border.is_outside(address.into()) };
            let table = rules.by_subnet(&border);
            let around = table.iter().filter(|(subnet, _)| subnet.contains(&address));
            let (_, ports) = around.max_by_key(|(subnet, _)| subnet.prefix_len()).unwrap();
            let is_allowed = ports.iter().any(|ports| ports.contains(protocol, port));
            prop_assert_eq!(is_allowed, rules.decide(peer, protocol, port).is_some());
        }
    }
}
