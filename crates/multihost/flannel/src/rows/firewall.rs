//! Firewall rules for the leased subnets, in tables of their own.

use ipnet::IpNet;
use netstate::nft::{Base, BaseKind, Chain, Family, Field, Hook, Rule, Statement, Table, Verdict};
use netstate::{Ns, Row};

use crate::config::NetworkConfig;
use crate::lease::Subnets;

#[derive(Clone, Debug, Default)]
pub struct Firewall {
    /// Translate packets between the cluster's network and others, so that answers come back through this host.
    pub masquerade: bool,
    /// Destinations that see the containers' own addresses.
    pub unmasqueraded: Vec<IpNet>,
    /// Masquerade with random source ports.
    pub random_ports: bool,
    /// Mark packets from other hosts' containers. Container engines accept packets with the mark that they are told.
    pub accept_mark: Option<u32>,
    /// Drop packets to this host's subnets that have no other route.
    pub blackhole: bool,
}

const MANGLE: i32 = -150;
/// After the host's own SNAT and that of kube-proxy, which have 100. The first translation decides.
const LATE_SRCNAT: i32 = 110;

impl Firewall {
    /// `name` is that of the tables. `in_iptables` are the networks that iptables masquerades.
    pub(crate) fn rows(
        &self,
        config: &NetworkConfig,
        own: Subnets,
        name: &str,
        in_iptables: &[IpNet],
    ) -> Vec<Row> {
        let mut rows = Vec::new();
        for (network, own) in config.networks().zip(own.iter()) {
            if self.blackhole {
                rows.push(Row::Unreachable {
                    ns: Ns::Host,
                    dst: own,
                    blackhole: true,
                });
            }
            let table = table(own, name);
            let masquerades = self.masquerade && !in_iptables.contains(&network);
            if masquerades || self.accept_mark.is_some() {
                rows.push(Row::NftTable(table.clone()));
            }
            if let Some(mark) = self.accept_mark {
                let hook = (BaseKind::Filter, Hook::Prerouting, MANGLE);
                rows.extend(chain(
                    &table,
                    "mark_arriving",
                    hook,
                    vec![mark_peers(network, own, mark)],
                ));
            }
            if masquerades {
                let hook = (BaseKind::Nat, Hook::Postrouting, LATE_SRCNAT);
                rows.extend(chain(
                    &table,
                    "masquerade_leaving",
                    hook,
                    self.nat_rules(config, network, own),
                ));
            }
        }
        rows
    }

    /// Returns the destinations in the IP family of `network` that are not masqueraded.
    pub(crate) fn exceptions(&self, network: IpNet) -> Vec<IpNet> {
        let mut subnets = IpNet::aggregate(&self.unmasqueraded);
        subnets.retain(|subnet| subnet.addr().is_ipv6() == network.addr().is_ipv6());
        subnets
    }

    fn nat_rules(&self, config: &NetworkConfig, network: IpNet, own: IpNet) -> Vec<Vec<Statement>> {
        let keep = || Statement::Verdict(Verdict::Accept);
        let masquerade = if self.random_ports {
            Statement::MasqueradeRandomly
        } else {
            Statement::Masquerade
        };
        let kept = [network].into_iter().chain(self.exceptions(network));
        let mut rules = Vec::from_iter(kept.map(|subnet| vec![from(network), to(subnet), keep()]));
        rules.push(vec![
            from(network),
            not(to(multicast(network))),
            masquerade.clone(),
        ]);
        // With `EnableNFTables`, flanneld masquerades nothing that enters the network.
        if !config.nftables {
            rules.push(vec![not(from(network)), to(own), keep()]);
            rules.push(vec![not(from(network)), to(network), masquerade]);
        }
        rules
    }
}

fn mark_peers(network: IpNet, own: IpNet, mark: u32) -> Vec<Statement> {
    vec![
        from(network),
        not(from(own)),
        to(own),
        Statement::SetMetaMark(mark),
    ]
}

/// Returns the multicast addresses in the IP family of `network`.
pub fn multicast(network: IpNet) -> IpNet {
    match network {
        IpNet::V4(_) => IpNet::new_assert([224, 0, 0, 0].into(), 4),
        IpNet::V6(_) => IpNet::new_assert([0xff00, 0, 0, 0, 0, 0, 0, 0].into(), 8),
    }
}

fn from(subnet: IpNet) -> Statement {
    let field = if subnet.addr().is_ipv6() {
        Field::Ip6Saddr
    } else {
        Field::IpSaddr
    };
    Statement::MatchPrefix {
        field,
        not: false,
        prefix: subnet,
    }
}

fn to(subnet: IpNet) -> Statement {
    let field = if subnet.addr().is_ipv6() {
        Field::Ip6Daddr
    } else {
        Field::IpDaddr
    };
    Statement::MatchPrefix {
        field,
        not: false,
        prefix: subnet,
    }
}

fn not(statement: Statement) -> Statement {
    match statement {
        Statement::MatchPrefix { field, not, prefix } => Statement::MatchPrefix {
            field,
            not: !not,
            prefix,
        },
        other => other,
    }
}

pub fn table(subnet: IpNet, name: &str) -> Table {
    let family = if subnet.addr().is_ipv6() {
        Family::Ip6
    } else {
        Family::Ip
    };
    Table {
        ns: Ns::Host,
        family,
        name: name.into(),
    }
}

fn chain(
    table: &Table,
    name: &str,
    hook: (BaseKind, Hook, i32),
    rules: Vec<Vec<Statement>>,
) -> Vec<Row> {
    let (kind, hook, priority) = hook;
    let base = Base {
        kind,
        hook,
        priority,
        drop_by_default: false,
        device: None,
    };
    let chain = Chain {
        table: table.clone(),
        name: name.into(),
        base: Some(base),
    };
    let rules = (0..).zip(rules).map(|(order, body)| {
        Row::NftRule(Rule {
            table: table.clone(),
            chain: name.into(),
            order,
            body,
        })
    });
    [Row::NftChain(chain)].into_iter().chain(rules).collect()
}
