pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The key is not as the write expects it; nothing was changed.
    #[error("the key has been changed by another host")]
    Conflict,
    #[error("the lease has expired")]
    LeaseExpired,
    /// No server answered. A write may have happened all the same.
    #[error("the key-value store is unavailable: {0}")]
    Unavailable(String),
    #[error("the key-value store refused the request: {0}")]
    Refused(String),
}
