//! Errors as Docker reports them: a kind, which becomes the HTTP status code, and a message.

use std::fmt;

/// The kind of an error, with the HTTP status code that the API gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    NotModified = 304,
    InvalidParameter = 400,
    Unauthorized = 401,
    Forbidden = 403,
    NotFound = 404,
    Conflict = 409,
    System = 500,
    NotImplemented = 501,
    Unavailable = 503,
}

impl ErrorKind {
    /// Returns the kind that another daemon's status code stands for.
    pub fn of_status(code: u16) -> Self {
        use ErrorKind::*;
        let kinds = [
            NotModified,
            InvalidParameter,
            Unauthorized,
            Forbidden,
            NotFound,
            Conflict,
            NotImplemented,
            Unavailable,
        ];
        kinds
            .into_iter()
            .find(|kind| *kind as u16 == code)
            .unwrap_or(System)
    }
}

/// An error that a user of the API reads. The message is lower case, without a full stop, and names the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
        }
    }
    pub fn not_modified(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotModified, message)
    }
    pub fn invalid(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::InvalidParameter, message)
    }
    pub fn unauthorized(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unauthorized, message)
    }
    pub fn forbidden(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Forbidden, message)
    }
    pub fn not_found(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotFound, message)
    }
    pub fn conflict(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Conflict, message)
    }
    pub fn system(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::System, message)
    }
    pub fn not_implemented(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotImplemented, message)
    }
    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// Puts `context: ` in front of the message.
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
