//! The limits of all templates.

/// Maximum size of a template, in bytes.
pub const MAX_SOURCE: usize = 1 << 20;
/// Maximum size of a budget's sources, of its output, and of the text that a function returns.
pub const MAX_TEXT: usize = 4 << 20;
/// Maximum nesting of blocks, parentheses and template calls. A chain of `else if` is one level.
pub const MAX_DEPTH: usize = 100;
/// Maximum number of variables in scope.
pub const MAX_VARIABLES: usize = 256;
/// Maximum work of a budget: one unit for each byte that a function reads or returns, and [`STEP`] for each action, operand and
/// iteration.
pub const MAX_WORK: usize = 16 << 20;
pub const STEP: usize = 16;
