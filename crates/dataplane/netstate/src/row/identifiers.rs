//! Names of network namespaces, and MAC addresses.

/// A network namespace: the daemon's own, or one that this crate created under a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ns {
    Host,
    Named(String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// Stands for all addresses that have no entry of their own ([`Row::Fdb`](crate::Row::Fdb)).
    pub const ANY: Self = Self([0; 6]);

    /// Parses six pairs of hexadecimal digits, separated by colons or dashes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; 6];
        let mut parts = text.split([':', '-']);
        for byte in &mut bytes {
            let part = parts.next().filter(|p| p.len() == 2)?;
            *byte = u8::from_str_radix(part, 16).ok()?;
        }
        parts.next().is_none().then_some(Mac(bytes))
    }
}
