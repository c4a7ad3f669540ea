use netstate::FilterMode;
use peers::Protection;

/// The job of a network's policy filters, besides applying each endpoint's own rules.
/// It follows from the strictest policy on the network, on whichever host: a policy is only worth
/// something if nobody can borrow an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Filtering {
    /// The filters count flows.
    Watch,
    /// The filters also stamp packets, and report packets from others' addresses.
    Audit,
    /// The filters drop packets from others' addresses.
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
