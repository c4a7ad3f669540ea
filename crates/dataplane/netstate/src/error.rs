//! Errors that name the object, the kernel's reason and, where there is one, the remedy.

use std::fmt::Display;

use rustix::io::Errno;

use crate::netlink::Nack;
use crate::row::nft::{Distribution, Family, Rule, Statement};
use crate::row::{LinkKind, Row};

#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl Error {
    pub(crate) fn new(what: impl Display, why: impl Display) -> Self {
        Error(format!("{what}: {why}"))
    }

    /// The error for a row that the kernel refused.
    pub(crate) fn refused(verb: &str, row: &Row, nack: &Nack) -> Self {
        let mut text = format!("cannot {verb} {row}: {}", errno_text(nack.errno));
        if !nack.detail.is_empty() {
            text = format!("{text} ({})", nack.detail);
        }
        if let Some(hint) = hint(row, nack.errno) {
            text = format!("{text}; {hint}");
        }
        Error(text)
    }
}

/// The C library's text for an error number, starting in lower case.
fn errno_text(errno: Errno) -> String {
    let text = std::io::Error::from(errno).to_string();
    let text = text
        .split_once(" (os error")
        .map_or(text.as_str(), |(t, _)| t);
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_ascii_lowercase());
    first.into_iter().chain(chars).collect()
}

fn hint(row: &Row, errno: Errno) -> Option<String> {
    let unsupported = matches!(errno, Errno::OPNOTSUPP | Errno::AFNOSUPPORT);
    if let (Row::NftRule(rule), Errno::NOENT) = (row, errno)
        && let modules @ [_, ..] = modules_of(rule).as_slice()
    {
        return Some(format!(
            "a table, chain or set that it refers to does not exist, or the kernel lacks a module: it needs {}",
            modules.join(", ")
        ));
    }
    Some(match (row, errno) {
        (Row::Address { address, .. }, Errno::ACCESS | Errno::PERM | Errno::AFNOSUPPORT)
            if address.addr().is_ipv6() =>
        {
            "IPv6 is disabled on the link: see the sysctl disable_ipv6".into()
        }
        (Row::Link(link), Errno::NOENT) if matches!(link.kind, LinkKind::Tun) => {
            "/dev/net/tun is missing: load the module tun, or pass the device into this container".into()
        }
        (_, Errno::MSGSIZE) => {
            "in a user namespace, the host's sysctl net.core.wmem_max limits the size of a change: raise it".into()
        }
        (_, Errno::PERM | Errno::ACCESS) => {
            "the daemon needs CAP_NET_ADMIN and CAP_SYS_ADMIN".into()
        }
        (Row::Link(link), _) if unsupported => {
            missing_link_kind(link.kind.name())
        }
        (Row::Link(link), Errno::BUSY)
            if matches!(link.kind, LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. }) =>
        {
            "the parent link is in use: it already has links of the other kind (macvlan or ipvlan), is a bridge port, or has a link with the same MAC".into()
        }
        (Row::Link(link), Errno::EXIST) => match &link.kind {
            LinkKind::Vxlan { vni, port, .. } => format!(
                "another vxlan device uses id {vni} on UDP port {port}: remove it or choose another id"
            ),
            _ => "a link with that name already exists: remove it or choose another name".into(),
        },
        (Row::Link(_), Errno::XFULL) => {
            "the network is full on this host, as a Linux bridge has only 1,023 ports: use another host or network".into()
        }
        (Row::Route(_), Errno::NETUNREACH) => {
            "the gateway is not in a subnet of that link".into()
        }
        (
            Row::NftTable(_)
            | Row::NftChain(_)
            | Row::NftSet(_)
            | Row::NftElement(_)
            | Row::NftRule(_),
            _,
        ) if unsupported => "this kernel lacks an nftables feature that it needs".into(),
        (
            Row::NftElement(_) | Row::NftRule(_) | Row::NftChain(_) | Row::NftSet(_),
            Errno::NOENT,
        ) => "a table, chain or set that it refers to does not exist".into(),
        (_, Errno::NODEV) => "the link does not exist".into(),
        _ => return None,
    })
}

/// Returns the modules that a rule needs. The kernel reports a missing one like a missing set.
fn modules_of(rule: &Rule) -> Vec<&'static str> {
    let v6 = rule.table.family == Family::Ip6;
    let module = |statement: &Statement| {
        Some(match statement {
            Statement::AddrtypeLocal if v6 => "nft_fib_ipv6 (or nft_compat and xt_addrtype)",
            Statement::AddrtypeLocal => "nft_fib_ipv4 (or nft_compat and xt_addrtype)",
            Statement::Dup(_) if v6 => "nft_dup_ipv6",
            Statement::Dup(_) => "nft_dup_ipv4",
            Statement::DnatBalanced { distribution, .. } => match distribution {
                Distribution::Random => "nft_numgen",
                Distribution::Hash(_) => "nft_hash",
            },
            Statement::DnatMap { .. } | Statement::SnatMap { .. } => "nft_nat",
            Statement::Masquerade | Statement::MasqueradeRandomly => "nft_masq",
            Statement::CtEstablishedRelated | Statement::CtStatusDnat => "nft_ct",
            _ => return None,
        })
    };
    rule.body.iter().filter_map(module).collect()
}

/// The message for a kernel without links of this kind.
pub(crate) fn missing_link_kind(kind: &str) -> String {
    let module = if kind == "vlan" { "8021q" } else { kind };
    format!(
        "this kernel has no {kind} devices: load the module {module} or use a kernel built with it"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{BridgePort, Link, Ns};

    #[test]
    fn error_says_that_the_kernel_lacks_vxlan() {
        let row = Row::Link(Link {
            ns: Ns::Named("ov".into()),
            name: "vxlan0".into(),
            kind: LinkKind::Vxlan {
                vni: 4097,
                port: 4789,
                local: None,
                socket_ns: Ns::Host,
                mode: crate::VxlanMode::Bridged,
            },
            mac: None,
            mtu: Some(1450),
            master: Some("br0".into()),
            port: BridgePort::default(),
        });
        let nack = Nack {
            errno: Errno::OPNOTSUPP,
            detail: "Unknown device type".into(),
        };
        assert_eq!(
            Error::refused("create", &row, &nack).to_string(),
            "cannot create link vxlan0 type vxlan id 4097 dstport 4789 socket netns host mtu 1450 master br0 netns ov: \
             operation not supported (Unknown device type); this kernel has no vxlan devices: load the module vxlan or \
             use a kernel built with it"
        );
    }
}
