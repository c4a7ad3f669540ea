//! Firewall rules for the leased subnets, in tables of their own.

use ipnet::IpNet;
use netstate::nft::{Base, BaseKind, Chain, Family, Field, Hook, Rule, Statement, Table, Verdict};
use netstate::{Ns, Row};

use crate::config::NetworkConfig;
use crate::lease::Subnets;

#[derive(Clone, Copy, Debug, Default)]
pub struct Firewall {
    /// Translate packets between the cluster's network and others, so that answers come back through this host.
    pub masquerade: bool,
    /// Mark packets from other hosts' containers. Container engines accept packets with the mark that they are told.
    pub accept_mark: Option<u32>,
    /// Drop packets to this host's subnets that have no other route.
    pub blackhole: bool,
}

/// The same priorities as iptables.
const MANGLE: i32 = -150;
const SRCNAT: i32 = 100;

impl Firewall {
    pub(super) fn rows(self, config: &NetworkConfig, own: Subnets, name: &str) -> Vec<Row> {
        let blackhole = |dst| Row::Unreachable {
            ns: Ns::Host,
            dst,
            blackhole: true,
        };
        let mut rows = Vec::from_iter(own.iter().filter(|_| self.blackhole).map(blackhole));
        if !self.masquerade && self.accept_mark.is_none() {
            return rows;
        }
        for (pool, own) in config.pools().zip(own.iter()) {
            let table = table(own, name);
            rows.push(Row::NftTable(table.clone()));
            if let Some(mark) = self.accept_mark {
                let hook = (BaseKind::Filter, Hook::Prerouting, MANGLE);
                rows.extend(chain(
                    &table,
                    "mark_arriving",
                    hook,
                    vec![mark_peers(pool.network, own, mark)],
                ));
            }
            if self.masquerade {
                let hook = (BaseKind::Nat, Hook::Postrouting, SRCNAT);
                rows.extend(chain(
                    &table,
                    "masquerade_leaving",
                    hook,
                    masquerade(pool.network, own),
                ));
            }
        }
        rows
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

fn masquerade(network: IpNet, own: IpNet) -> Vec<Vec<Statement>> {
    let multicast = match network {
        IpNet::V4(_) => IpNet::new_assert([224, 0, 0, 0].into(), 4),
        IpNet::V6(_) => IpNet::new_assert([0xff00, 0, 0, 0, 0, 0, 0, 0].into(), 8),
    };
    let keep = || Statement::Verdict(Verdict::Accept);
    vec![
        vec![from(network), to(network), keep()],
        vec![from(network), not(to(multicast)), Statement::Masquerade],
        vec![not(from(network)), to(own), keep()],
        vec![not(from(network)), to(network), Statement::Masquerade],
    ]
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

fn table(subnet: IpNet, name: &str) -> Table {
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
