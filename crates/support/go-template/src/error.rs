//! An error is a message for the template's author.

pub type Result<T> = std::result::Result<T, String>;
