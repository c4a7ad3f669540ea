//! Reads the expressions of other programs' rules.

use super::expressions::{NFTA_EXPR_DATA, NFTA_EXPR_NAME};
use super::messages as m;
use super::read::field;
use crate::netlink::wire::{self, attr, attrs};

// Attributes of expressions, from `nf_tables.h` and `nf_tables_compat.h`.
pub const PAYLOAD_DREG: u16 = 1;
pub const PAYLOAD_BASE: u16 = 2;
pub const PAYLOAD_OFFSET: u16 = 3;
pub const PAYLOAD_LEN: u16 = 4;
pub const CMP_OP: u16 = 2;
pub const CMP_DATA: u16 = 3;
pub const LOOKUP_SET: u16 = 1;
pub const LOOKUP_DREG: u16 = 3;
pub const META_KEY: u16 = 2;
const IMMEDIATE_DATA: u16 = 2;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
const XT_NAME: u16 = 1;
pub const XT_INFO: u16 = 3;

pub struct Expression<'a> {
    /// For an extension of iptables, its own name.
    pub name: String,
    pub data: &'a [u8],
}

impl Expression<'_> {
    pub fn number(&self, kind: u16) -> Option<u32> {
        wire::be32(attr(self.data, kind)?)
    }

    fn verdict(&self, part: u16) -> Option<&[u8]> {
        if self.name != "immediate" {
            return None;
        }
        let data = attr(self.data, IMMEDIATE_DATA)?;
        attr(attr(data, DATA_VERDICT)?, part)
    }

    /// The chain of a jump or a goto.
    pub fn jumps_to(&self) -> Option<String> {
        self.verdict(VERDICT_CHAIN).map(wire::text)
    }

    pub fn may_drop(&self) -> bool {
        self.may_give(NF_DROP) || ["reject", "REJECT"].contains(&self.name.as_str())
    }

    pub fn may_accept(&self) -> bool {
        self.may_give(NF_ACCEPT)
    }

    /// A verdict map or another program may give any verdict.
    fn may_give(&self, verdict: u32) -> bool {
        match self.name.as_str() {
            "immediate" => self.verdict(VERDICT_CODE).and_then(wire::be32) == Some(verdict),
            "lookup" => self.number(LOOKUP_DREG) == Some(0),
            name => ["queue", "NFQUEUE"].contains(&name),
        }
    }
}

/// `rule` is a message of a dump, or a notification.
pub fn expressions(rule: &[u8]) -> Vec<Expression<'_>> {
    let list = attrs(field(rule, m::RULE_EXPRESSIONS).unwrap_or_default());
    let expression = |(_, item)| {
        let data = attr(item, NFTA_EXPR_DATA).unwrap_or_default();
        let name = match wire::text(attr(item, NFTA_EXPR_NAME)?) {
            name if name == "match" || name == "target" => wire::text(attr(data, XT_NAME)?),
            name => name,
        };
        Some(Expression { name, data })
    };
    list.filter_map(expression).collect()
}
