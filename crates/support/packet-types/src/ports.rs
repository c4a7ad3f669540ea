/// The protocols and ports that a rule allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ports {
    /// All protocols.
    All,
    /// An IP protocol, and its first and last port. ICMPv6 counts as ICMP, whose only port is 0.
    Range(u8, u16, u16),
}

impl Ports {
    pub fn contains(self, protocol: u8, port: u16) -> bool {
        match self {
            Self::All => true,
            Self::Range(own, first, last) => own == protocol && (first..=last).contains(&port),
        }
    }
}
