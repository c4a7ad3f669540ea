use std::fmt::Display;

use engine_types::Error;

pub fn from_store(error: kv::Error) -> Error {
    match error {
        kv::Error::Unavailable(_) | kv::Error::LeaseExpired => Error::unavailable(error),
        kv::Error::Conflict | kv::Error::Refused(_) => Error::system(error),
    }
}

pub fn unreadable(key: &str, reason: &dyn Display) -> Error {
    Error::system(format!(
        "the key-value store has something unexpected at {key}: {reason}"
    ))
}
