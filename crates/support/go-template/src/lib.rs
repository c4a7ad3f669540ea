//! Go's `text/template`, as Docker uses it for services and for log tags.
//!
//! * Invariant: a template gives Go's result or an error. Errors are floating-point and character constants, `nil`, `call`, methods
//!   with arguments, text that is not UTF-8, and the formats that `printf.rs` does not list.
//! * Invariant: the limits below bound the time, the memory and the stack that any template takes.
//!
//! `scanner` and `parser` turn the text into a `tree`, which `interpreter` walks.
#![forbid(unsafe_code)]

mod builtins;
mod docker;
mod interpreter;
mod output;
mod parser;
mod printf;
mod scanner;
mod tree;
mod value;

pub use value::Value;

/// Maximum size of a template, in bytes.
const MAX_SOURCE: usize = 1 << 20;
/// Maximum size of the output, and of the text that a function returns.
const MAX_TEXT: usize = 4 << 20;
/// Maximum nesting of blocks, parentheses and template calls.
const MAX_DEPTH: usize = 100;
/// Maximum number of variables in scope.
const MAX_VARIABLES: usize = 256;
/// Maximum work of one expansion: one unit for each byte that a function reads or returns, and [`STEP`] for each action, operand and
/// iteration.
const MAX_WORK: usize = 16 << 20;
const STEP: usize = 16;

type Result<T> = std::result::Result<T, String>;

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
    fn name(self) -> &'static str {
        match self {
            Self::Service | Self::Payload(_) => "expansion",
            Self::LogTag => "log-tag",
        }
    }

    fn has_function(self, name: &str) -> bool {
        let own: &[&str] = match self {
            Self::Service => &["join"],
            Self::Payload(_) => &["config", "env", "join", "secret"],
            Self::LogTag => &docker::LOG_TAG_FUNCTIONS,
        };
        own.contains(&name) || builtins::NAMES.contains(&name)
    }
}

/// Checks the syntax of a template, and the names of its functions and variables.
pub fn check(source: &str, dialect: Dialect<'_>) -> Result<()> {
    parser::parse(source, dialect).map(drop)
}

/// Expands a template, in which `.` is `data`.
pub fn expand(source: &str, dialect: Dialect<'_>, data: &Value) -> Result<String> {
    let template = parser::parse(source, dialect)?;
    interpreter::run(&template, dialect, data)
        .map_err(|error| format!("template: {}: {error}", dialect.name()))
}
