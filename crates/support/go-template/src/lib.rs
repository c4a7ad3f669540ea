//! Go's `text/template`, as Docker uses it for services and for log tags.
//!
//! * Invariant: a template gives Go's result or an error. Errors are floating-point and character constants, `nil`, `call`, methods
//!   with arguments, text that is not UTF-8, and the formats that `printf.rs` does not list.
//! * Invariant: the limits in `limits` bound the time, the memory and the stack that any template takes. Templates that belong together
//!   share one [`Budget`].
//!
//! `scanner` and `parser` turn the text into a `tree`, which `interpreter` walks.
#![forbid(unsafe_code)]

mod budget;
mod builtins;
mod dialect;
mod docker;
mod error;
mod interpreter;
mod limits;
mod output;
mod parser;
mod printf;
mod scanner;
mod tree;
mod value;

pub use budget::Budget;
pub use dialect::{Dialect, Lookup};
use error::Result;
pub use value::Value;

/// Checks the syntax of a template, and the names of its functions and variables.
pub fn check(source: &str, dialect: Dialect<'_>) -> Result<()> {
    parser::parse(source, dialect).map(drop)
}

/// Expands a template, in which `.` is `data`.
pub fn expand(source: &str, dialect: Dialect<'_>, data: &Value) -> Result<String> {
    expand_within(source, dialect, data, &mut Budget::default())
}

/// Expands a template, and takes its cost from `budget`.
pub fn expand_within(
    source: &str,
    dialect: Dialect<'_>,
    data: &Value,
    budget: &mut Budget,
) -> Result<String> {
    let named = |error| format!("template: {}: {error}", dialect.name());
    budget.spend_source(source.len()).map_err(named)?;
    let template = parser::parse(source, dialect)?;
    interpreter::run(&template, dialect, data, budget).map_err(named)
}
