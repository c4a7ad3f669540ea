//! Policy rules that select a routing table by firewall mark: `RTM_NEWRULE` and related messages (linux/fib_rules.h).

use super::common::{AF_INET, AF_INET6, ObservedEntry, PROTOCOL};
use crate::netlink::wire::{self, Msg, attr};
use crate::row::{Ns, Row};

pub const RTM_NEWRULE: u16 = 32;
pub const RTM_DELRULE: u16 = 33;
const RTM_GETRULE: u16 = 34;

/// Size of `struct fib_rule_hdr`.
const FIXED: usize = 12;
const FR_ACT_TO_TBL: u8 = 1;

const FRA_PRIORITY: u16 = 6;
const FRA_MARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_MASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;

/// Just before the rule for the main table. The kernel gives a rule without a priority the one below the first rule's, so with a
/// lower number we would change the order of a container's own rules.
const PRIORITY: u32 = 32765;

pub fn message(v6: bool, [mark, mask, table]: [u32; 3], kind: u16) -> Msg {
    // Without EXCL the kernel would add a second, equal rule.
    let flags = match kind {
        RTM_NEWRULE => wire::CREATE | wire::EXCL,
        _ => 0,
    };
    let family = if v6 { AF_INET6 } else { AF_INET };
    let fixed = [family, 0, 0, 0, 0, 0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0];
    let mut msg = Msg::new(kind, flags, &fixed);
    // Releases up to 0.5.0 have added their rules with another priority.
    if kind == RTM_NEWRULE {
        msg.u32(FRA_PRIORITY, PRIORITY);
    }
    msg.u32(FRA_MARK, mark)
        .u32(FRA_MASK, mask)
        .u32(FRA_TABLE, table)
        .u8(FRA_PROTOCOL, PROTOCOL);
    msg
}

/// Requests the rules of both address families.
pub fn dump() -> Msg {
    Msg::new(RTM_GETRULE, 0, &[0; FIXED])
}

/// Whether a rule is neither the kernel's nor ours.
pub fn is_foreign(body: &[u8]) -> bool {
    let protocol = body.get(FIXED..).and_then(|rest| attr(rest, FRA_PROTOCOL));
    !matches!(protocol, Some([libc::RTPROT_KERNEL | PROTOCOL]))
}

/// Returns `None` for rules without mark, mask or table.
pub fn parse(body: &[u8], ns: &Ns) -> Option<ObservedEntry> {
    let rest = body.get(FIXED..)?;
    let word = |kind| wire::u32_at(attr(rest, kind)?, 0);
    let v6 = match *body.first()? {
        AF_INET => false,
        AF_INET6 => true,
        _ => return None,
    };
    Some(ObservedEntry {
        row: Row::FwmarkRule {
            ns: ns.clone(),
            v6,
            mark: word(FRA_MARK)?,
            mask: word(FRA_MASK)?,
            table: word(FRA_TABLE)?,
        },
        ours: attr(rest, FRA_PROTOCOL) == Some(&[PROTOCOL]),
        permanent: true,
    })
}
