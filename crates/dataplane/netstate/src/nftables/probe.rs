//! Asks which chains and statements the kernel supports. Each probe adds a table and deletes it in
//! one transaction, so no packet sees it.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::messages;
use crate::netlink::Socket;
use crate::row::Ns;
use crate::row::nft::{
    Base, BaseKind, Chain, Distribution, Family, Field, Hook, Rule, Set, Statement, Table, Type,
    Unsupported, Value,
};

/// The name of the chain, and of a map from numbers to addresses.
const NAME: &str = "probe";
/// In the family `bridge`, `meta` is a module of its own, which may be missing.
const META: Statement = Statement::MatchMark { value: 1, mask: 1 };

pub struct Probe<'a> {
    pub socket: &'a mut Socket,
    /// The prefix of the table's name.
    pub mark: &'a str,
}

impl Probe<'_> {
    pub fn has_egress_chains(&mut self) -> bool {
        self.accepts(Family::Netdev, Some(Hook::Egress), META)
    }

    pub fn has_bridge_chains(&mut self) -> bool {
        self.accepts(Family::Bridge, Some(Hook::Forward), META)
    }

    pub fn has_statement(&mut self, family: Family, statement: Statement) -> bool {
        self.accepts(family, None, statement)
    }

    pub fn has_distribution(&mut self, distribution: Distribution) -> bool {
        let balance = Statement::DnatBalanced {
            key: Vec::new(),
            distribution,
            targets: 2,
            map: NAME.into(),
        };
        self.has_statement(Family::Ip, balance)
    }

    pub fn unsupported(&mut self) -> Unsupported {
        let fib = Statement::FibLocal {
            saddr: false,
            not: false,
        };
        let write = Statement::Rewrite {
            field: Field::IpDaddr,
            to: Value::Ip(Ipv4Addr::LOCALHOST.into()),
        };
        Unsupported {
            fib: [Family::Ip, Family::Ip6].map(|family| !self.has_statement(family, fib.clone())),
            payload_writes: !self.has_statement(Family::Ip, write),
            dup: [
                !self.has_statement(Family::Ip, Statement::Dup(Ipv4Addr::LOCALHOST.into())),
                !self.has_statement(Family::Ip6, Statement::Dup(Ipv6Addr::LOCALHOST.into())),
            ],
            zones: !self.has_statement(Family::Ip, Statement::ZoneBySender),
            demux_after_nat: kernel_version() < vec![6, 7],
        }
    }

    fn accepts(&mut self, family: Family, hook: Option<Hook>, statement: Statement) -> bool {
        let table = Table {
            ns: Ns::Host,
            family,
            name: format!("{}-probe", self.mark),
        };
        let chain = Chain {
            table: table.clone(),
            name: NAME.into(),
            base: hook.map(|hook| Base {
                kind: BaseKind::Filter,
                hook,
                priority: 0,
                drop_by_default: false,
                device: (family == Family::Netdev).then(|| "lo".into()),
            }),
        };
        let map = Set {
            table: table.clone(),
            name: NAME.into(),
            key: vec![Type::Mark],
            data: Some(vec![Type::Ipv4]),
            interval: false,
            timeout: None,
        };
        let mut steps = vec![messages::add_table(&table), messages::add_chain(&chain)];
        if matches!(statement, Statement::DnatBalanced { .. }) {
            steps.extend(messages::add_set(&map, 1));
        }
        let rule = Rule {
            table: table.clone(),
            chain: NAME.into(),
            order: 1,
            body: vec![statement],
        };
        let Ok(add_rule) = messages::add_rule(&rule, None, self.mark, |_| Some(&map)) else {
            return false;
        };
        steps.extend([add_rule, messages::delete_table(&table)]);
        self.socket.transact(&messages::transaction(steps)).is_ok()
    }
}

fn kernel_version() -> Vec<u32> {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    release
        .split(['.', '-'])
        .map_while(|part| part.parse().ok())
        .collect()
}
