//! Errors, with Docker's texts.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Pool overlaps with other one on this address space")]
    Overlap,
    #[error("all predefined address pools have been fully subnetted")]
    NoPool,
    #[error("no available addresses on this pool")]
    NoAddress,
    #[error("Address already in use")]
    InUse,
    #[error("requested address is out of range")]
    OutOfRange,
    /// The subnets of a default pool would be larger than the pool, or their prefix longer than an address.
    #[error("invalid pools size: {0}")]
    PoolSize(u8),
}
