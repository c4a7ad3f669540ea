//! The kinds of routers that hosts can be behind, and their nftables rules.

/// A kind of router. All but [`Self::OneToOne`] let only answers in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Router {
    OneToOne,
    PortKeeping,
    PortChanging,
    Symmetric,
    Double,
    NoHairpin,
    Forgetful,
    UdpBlocked,
    Ipv6Only,
}

impl Router {
    pub const ALL: [Self; 9] = [
        Self::OneToOne,
        Self::PortKeeping,
        Self::PortChanging,
        Self::Symmetric,
        Self::Double,
        Self::NoHairpin,
        Self::Forgetful,
        Self::UdpBlocked,
        Self::Ipv6Only,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::OneToOne => "one-to-one",
            Self::PortKeeping => "port-keeping",
            Self::PortChanging => "port-changing",
            Self::Symmetric => "symmetric",
            Self::Double => "double",
            Self::NoHairpin => "no-hairpin",
            Self::Forgetful => "forgetful",
            Self::UdpBlocked => "udp-blocked",
            Self::Ipv6Only => "ipv6-only",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::OneToOne => "Forwards all ports to its first host, as a cloud does",
            Self::PortKeeping => "Keeps a source port if it is free, and has hairpin for UDP",
            Self::PortChanging => "Changes a source port, to the same one for all receivers",
            Self::Symmetric => "Shows each receiver another port",
            Self::Double => "A port-keeping router behind a carrier's port-changing one",
            Self::NoHairpin => "Keeps ports, but its hosts do not reach its public address",
            Self::Forgetful => "Changes ports, and forgets a mapping after 30 s of silence",
            Self::UdpBlocked => "Drops UDP",
            Self::Ipv6Only => "Routes IPv6 without translation, for hosts without IPv4",
        }
    }

    /// Returns the rules for a namespace with the links `wan` and `lan`.
    ///
    /// The chain `input` matters for hole punching: a packet that comes too early would otherwise
    /// leave a conntrack entry, which takes the port that the host is about to need.
    pub(crate) fn rules(self) -> String {
        let own = match self {
            Self::OneToOne => "add rule inet router in iifname wan dnat ip to 192.168.0.2",
            Self::PortKeeping => HAIRPIN,
            Self::PortChanging | Self::Double | Self::Forgetful => {
                "insert rule inet router out oifname wan meta l4proto { tcp, udp } \
                 masquerade to :40000-50000"
            }
            Self::Symmetric => "insert rule inet router out oifname wan masquerade fully-random",
            Self::NoHairpin => "",
            Self::UdpBlocked => "add rule inet router forward meta l4proto udp drop",
            Self::Ipv6Only => "flush chain inet router out",
        };
        format!(
            "table inet router {{
               chain in {{ type nat hook prerouting priority -100; }}
               chain out {{ type nat hook postrouting priority 100; oifname wan masquerade; }}
               chain input {{ type filter hook input priority 0; iifname wan ct state new drop; }}
               chain forward {{
                 type filter hook forward priority 0
                 ct state invalid drop
                 iifname wan ct state new ct status ! dnat drop
               }}
             }}
             {own}\n"
        )
    }
}

/// Linux has no hairpin for the mappings that it makes, so these rules note each one.
const HAIRPIN: &str = "table inet router {
  map hosts { type inet_service : ipv4_addr; flags dynamic, timeout; timeout 2m; }
  map ports { type inet_service : inet_service; flags dynamic, timeout; timeout 2m; }
  chain translated {
    type filter hook postrouting priority 101
    oifname wan meta l4proto udp update @hosts { udp sport : ct original ip saddr }
    oifname wan meta l4proto udp update @ports { udp sport : ct original proto-src }
  }
  chain in {
    iifname lan fib daddr type local dnat ip to udp dport map @hosts : udp dport map @ports
  }
  chain out { iifname lan oifname lan snat ip to ct original ip daddr; }
}";
