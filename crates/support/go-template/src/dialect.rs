//! The places in which Docker has templates.

use crate::builtins;
use crate::error::Result;

const LOG_TAG_FUNCTIONS: [&str; 8] = [
    "join", "json", "lower", "pad", "split", "title", "truncate", "upper",
];

/// Answers a call of `config`, `env` or `secret`. It gets the function's name and its argument.
pub type Lookup<'a> = &'a dyn Fn(&str, &str) -> Result<String>;

/// The place of a template, which decides what it can call besides Go's functions.
#[derive(Clone, Copy)]
pub enum Dialect<'a> {
    /// A service's variable, mount or host name.
    Service,
    /// The data of a config or secret.
    Payload(Lookup<'a>),
    /// The log option `tag`. Only here a map's missing key is no error.
    LogTag,
}

impl Dialect<'_> {
    /// The template's name in errors.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Service | Self::Payload(_) => "expansion",
            Self::LogTag => "log-tag",
        }
    }

    pub(crate) fn has_function(self, name: &str) -> bool {
        let own: &[&str] = match self {
            Self::Service => &["join"],
            Self::Payload(_) => &["config", "env", "join", "secret"],
            Self::LogTag => &LOG_TAG_FUNCTIONS,
        };
        own.contains(&name) || builtins::NAMES.contains(&name)
    }
}
