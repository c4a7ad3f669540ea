//! Modes of macvlan and ipvlan links, with the kernel's names and numbers.

use super::ns::Ns;

/// The link that a macvlan or ipvlan link is stacked on. The kernel deletes such links with their parent. A link cannot
/// change its parent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Parent {
    pub ns: Ns,
    pub name: String,
}

/// Which other macvlan links on the same parent a link can talk to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MacvlanMode {
    /// All of them, directly.
    Bridge,
    /// None.
    Private,
    /// All of them, but only through an external switch that sends frames back (802.1Qbg).
    Vepa,
    /// There are no others: the link receives everything that arrives at the parent, which takes over its MAC.
    Passthru,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpvlanMode {
    L2,
    L3,
    /// L3 with the host's netfilter hooks and connection tracking.
    L3s,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpvlanFlag {
    Bridge,
    Private,
    Vepa,
}

impl MacvlanMode {
    pub const ALL: [Self; 4] = [Self::Bridge, Self::Private, Self::Vepa, Self::Passthru];

    pub fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Private => "private",
            Self::Vepa => "vepa",
            Self::Passthru => "passthru",
        }
    }

    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Private => 1,
            Self::Vepa => 2,
            Self::Bridge => 4,
            Self::Passthru => 8,
        }
    }
}

impl IpvlanMode {
    pub const ALL: [Self; 3] = [Self::L2, Self::L3, Self::L3s];

    pub fn name(self) -> &'static str {
        match self {
            Self::L2 => "l2",
            Self::L3 => "l3",
            Self::L3s => "l3s",
        }
    }

    pub(crate) fn number(self) -> u16 {
        match self {
            Self::L2 => 0,
            Self::L3 => 1,
            Self::L3s => 2,
        }
    }
}

impl IpvlanFlag {
    pub const ALL: [Self; 3] = [Self::Bridge, Self::Private, Self::Vepa];

    pub fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Private => "private",
            Self::Vepa => "vepa",
        }
    }

    pub(crate) fn number(self) -> u16 {
        match self {
            Self::Bridge => 0,
            Self::Private => 1,
            Self::Vepa => 2,
        }
    }
}
