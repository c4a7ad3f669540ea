//! Finds the rule that drops certain packets, with nftables' own tracing.
//!
//! Rules of `iptables-legacy` are not in nftables.

use std::io;

use super::{messages as m, read};
use crate::netlink::wire::{self, attr};
use crate::netlink::{Monitor, Protocol, Socket};
use crate::row::Ns;
use crate::row::nft::{Base, BaseKind, Chain, Family, Hook, Rule, Statement, Table};

/// `NFNLGRP_NFTRACE`
const GROUP: u32 = 1 << 8;
const TABLE_FLAGS: u16 = 2;
/// The table ends with the socket that has created it.
const OWNED: u32 = 2;
/// Before all other chains.
const PRIORITY: i32 = -1000;

// Attributes of a trace message, from `nf_tables.h`.
const CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const VERDICT: u16 = 5;
const POLICY: u16 = 16;
const VERDICT_CODE: u16 = 1;
const DROP: u32 = 0;

/// Traces packets until it is dropped.
pub struct Trace {
    monitor: Monitor,
    _owner: Socket,
}

impl Trace {
    /// Traces the packets that meet any of these conditions, in the calling thread's network namespace.
    pub fn start(conditions: &[Vec<Statement>]) -> io::Result<Self> {
        let monitor = Monitor::open_for_all(Protocol::Netfilter, GROUP)?;
        let mut socket = Socket::open(Protocol::Netfilter)?;
        let table = Table {
            ns: Ns::Host,
            family: Family::Inet,
            name: format!("trace-{}", socket.port()),
        };
        let mut messages = vec![m::add_table(&table)];
        messages[0].be32(TABLE_FLAGS, OWNED);
        for (name, hook) in [("arriving", Hook::Prerouting), ("sent", Hook::Output)] {
            let base = Base {
                kind: BaseKind::Filter,
                hook,
                priority: PRIORITY,
                drop_by_default: false,
                device: None,
            };
            messages.push(m::add_chain(&Chain {
                table: table.clone(),
                name: name.into(),
                base: Some(base),
            }));
            for (order, condition) in (0..).zip(conditions) {
                let rule = Rule {
                    table: table.clone(),
                    chain: name.into(),
                    order,
                    body: [&condition[..], &[Statement::Trace]].concat(),
                };
                messages
                    .push(m::add_rule(&rule, None, "trace", |_| None).map_err(io::Error::other)?);
            }
        }
        let added = socket.transact(&m::transaction(messages));
        added.map_err(|(_, nack)| nack.errno)?;
        Ok(Self {
            monitor,
            _owner: socket,
        })
    }

    /// The chain that has dropped the first of these packets, such as `ip filter FORWARD`, and the handle of the rule.
    /// Without a handle, it was the chain's policy.
    pub fn first_drop(&mut self) -> Option<(String, Option<u64>)> {
        let mut found = None;
        // After an overflow, what has arrived is still true.
        let _ = self.monitor.drain(512, |(other_namespace, datagram)| {
            if found.is_none() && other_namespace.is_none() {
                found = wire::messages(datagram).find_map(|raw| parse_drop(raw.body));
            }
        });
        found
    }
}

fn parse_drop(body: &[u8]) -> Option<(String, Option<u64>)> {
    let field = |kind| read::field(body, kind);
    let verdict = field(POLICY).or_else(|| attr(field(VERDICT)?, VERDICT_CODE));
    (wire::be32(verdict?)? & 0xff == DROP).then_some(())?;
    let Table { family, name, .. } = read::table_of(body, &Ns::Host)?;
    let handle = field(RULE_HANDLE).filter(|_| field(POLICY).is_none());
    let chain = wire::text(field(CHAIN)?);
    Some((
        format!("{family} {name} {chain}"),
        handle.and_then(wire::be64),
    ))
}
