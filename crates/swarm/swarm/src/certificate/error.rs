use crate::rpc::status_text;

/// Docker's users know most of these texts.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid join token")]
    InvalidToken,
    #[error("remote CA does not match fingerprint. Expected: {expected}, got: {got}")]
    Fingerprint { expected: String, got: String },
    #[error(
        "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it."
    )]
    Locked,
    #[error("invalid key string")]
    InvalidUnlockKey,
    #[error("{}", status_text(.0))]
    Rpc(tonic::Status),
    #[error("{0}")]
    Other(String),
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::Rpc(status)
    }
}
