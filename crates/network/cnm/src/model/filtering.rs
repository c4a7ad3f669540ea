use netstate::FilterMode;
use peers::Protection;

/// What the policy filters of a network's endpoints do, besides applying each endpoint's own rules.
/// It follows from the strictest policy on the network, on whichever host: a policy is only worth
/// something if nobody can borrow an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Filtering {
    /// They count flows.
    Watch,
    /// They also stamp packets, and report those from others' addresses.
    Audit,
    /// They drop those.
    Enforce,
}

impl Filtering {
    pub fn of(protection: Protection) -> Option<Self> {
        match protection {
            Protection::None => None,
            Protection::Audit => Some(Self::Audit),
            Protection::Enforce => Some(Self::Enforce),
        }
    }

    pub fn mode(self) -> FilterMode {
        match self {
            Self::Watch => FilterMode::Off,
            Self::Audit => FilterMode::Audit,
            Self::Enforce => FilterMode::Enforce,
        }
    }
}
