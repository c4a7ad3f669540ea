//! The programs that write a host's input rules, and their commands.

use crate::row::nft::Chain;

/// The program with which an administrator opens a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InputFirewall {
    Ufw,
    Firewalld,
    /// Has the family, table and name of the chain.
    Nftables(String),
    Iptables,
    IptablesLegacy,
}

impl InputFirewall {
    pub(super) fn of(chain: &Chain, neighbours: &[Chain]) -> Self {
        let table = &chain.table;
        if table.name == "firewalld" {
            Self::Firewalld
        } else if neighbours.iter().any(|other| is_ufws_chain(&other.name)) {
            Self::Ufw
        } else if table.name == "filter" && chain.name == "INPUT" {
            Self::Iptables
        } else {
            Self::Nftables(format!("{} {} {}", table.family, table.name, chain.name))
        }
    }

    /// Returns the command that opens a range of ports to everybody.
    pub fn opening_command(&self, protocol: &str, first: u16, last: u16) -> String {
        let range = |separator| {
            if first == last {
                first.to_string()
            } else {
                format!("{first}{separator}{last}")
            }
        };
        let accept = format!("-I INPUT -p {protocol} --dport {} -j ACCEPT", range(':'));
        match self {
            Self::Ufw => format!("ufw allow {}/{protocol}", range(':')),
            // A reload would discard the user's runtime rules.
            Self::Firewalld => {
                let add = format!("firewall-cmd --add-port={}/{protocol}", range('-'));
                format!("{add} && {add} --permanent")
            }
            Self::Nftables(chain) => format!(
                "nft insert rule {} {protocol} dport {} accept",
                chain.escape_debug(),
                range('-')
            ),
            Self::Iptables => format!("iptables {accept}"),
            Self::IptablesLegacy => format!("iptables-legacy {accept}"),
        }
    }
}

/// Whether the chain shows that ufw is on. `ufw disable` leaves others of its chains behind.
pub(crate) fn is_ufws_chain(name: &str) -> bool {
    matches!(name, "ufw-user-input" | "ufw6-user-input")
}

/// A summary of the host's own input rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputFilters {
    /// The firewall that may drop IPv4 packets.
    pub ipv4: Option<InputFirewall>,
    pub ipv6: Option<InputFirewall>,
    /// A rule drops new connections for IPv4 alone.
    pub has_ipv4_rules: bool,
    /// A rule does that for IPv6 alone, or a chain drops IPv6 by default.
    pub has_ipv6_rules: bool,
}

impl InputFilters {
    pub fn firewall(&self, v6: bool) -> Option<&InputFirewall> {
        if v6 {
            self.ipv6.as_ref()
        } else {
            self.ipv4.as_ref()
        }
    }

    pub fn lacks_ipv6_rules(&self) -> bool {
        self.has_ipv4_rules && !self.has_ipv6_rules
    }

    /// Adds a firewall, unless one with a better command is known.
    pub(crate) fn add_firewall(&mut self, firewall: InputFirewall, v6: bool) {
        let known = if v6 { &mut self.ipv6 } else { &mut self.ipv4 };
        *known = known.take().into_iter().chain([firewall]).min();
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for v6 in [false, true] {
            if let Some(firewall) = other.firewall(v6) {
                self.add_firewall(firewall.clone(), v6);
            }
        }
        self.has_ipv4_rules |= other.has_ipv4_rules;
        self.has_ipv6_rules |= other.has_ipv6_rules;
    }
}
