//! Why a request is refused: a gRPC code and SwarmKit's text.

use raft_store::Error;
use tonic::{Code, Status};

use crate::limits::shorten;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: Code,
    pub text: String,
}

impl Refusal {
    fn new(code: Code, text: impl Into<String>) -> Self {
        let mut text = text.into();
        shorten(&mut text);
        Self { code, text }
    }

    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, text)
    }

    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(Code::NotFound, text)
    }

    pub fn exists(text: impl Into<String>) -> Self {
        Self::new(Code::AlreadyExists, text)
    }

    /// For errors that SwarmKit returns without a code.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self::new(Code::Unknown, text)
    }

    /// Says `text` if the name of a new object is taken. Names are compared in lower case.
    pub fn name_taken(error: Error, text: impl Into<String>) -> Self {
        match error {
            Error::NameConflict => Self::new(Code::AlreadyExists, text),
            other => other.into(),
        }
    }

    pub fn precondition(text: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, text)
    }

    pub fn denied(text: impl Into<String>) -> Self {
        Self::new(Code::PermissionDenied, text)
    }

    pub fn unimplemented(text: impl Into<String>) -> Self {
        Self::new(Code::Unimplemented, text)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::NotFound => Code::NotFound,
            // SwarmKit returns these errors without a code.
            Error::Exists | Error::NameConflict | Error::OutOfSequence | Error::NotLeader => {
                Code::Unknown
            }
            Error::NoLeader | Error::LeaderTimeout | Error::Busy | Error::Removed => {
                Code::Unavailable
            }
            Error::Storage(_) | Error::Refused(_) => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.code, refusal.text)
    }
}
