//! Connection tracking: lists and deletes entries, and looks up where a translated connection was originally sent.

mod attributes;
pub mod delete;
pub mod list;
pub mod lookup;
