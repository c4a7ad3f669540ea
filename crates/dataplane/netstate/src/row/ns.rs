//! Names of network namespaces.

/// A network namespace: the daemon's own, or one that this crate created or [borrowed](crate::borrow_netns) under a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ns {
    Host,
    Named(String),
}
