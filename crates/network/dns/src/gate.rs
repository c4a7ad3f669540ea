//! The points at which a policy takes part in the lookup of an outside name.

use std::fmt::Debug;
use std::io;

use crate::wire::Resolution;

/// Controls a sandbox's lookups of outside names. Names are in lower case, without a final dot.
/// An SRV query is also allowed if its [domain](crate::srv_domain) is.
pub trait Gate: Debug + Send + Sync {
    /// Decides whether a query may be forwarded, or answered from the cache. The name is empty if
    /// it cannot be written as text.
    fn permit(&self, name: &str) -> Permission;
    /// Whether the gate refuses names. If so, upstreams get only the question of a query.
    fn is_enforced(&self) -> bool;
    /// Called before the client gets an answer. After an error, it gets SERVFAIL instead.
    fn admit(&self, resolution: &Resolution) -> io::Result<()>;
    /// Returns the names that the resolver is to look up by itself, each with whether for IPv6. It is asked every ten seconds.
    fn take_expiring(&self) -> Vec<(String, bool)>;
    /// Gets the answer to such a lookup.
    fn renew(&self, resolution: &Resolution);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Allowed,
    /// The query is reported, and answered as usual.
    Audited,
    /// The client gets REFUSED.
    Refused,
    /// The client gets NXDOMAIN, after which it goes on with its next search domain.
    NoSuchName,
}
