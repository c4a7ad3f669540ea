//! The parts of DNS messages (RFC 1035, RFC 6891) that a forwarding resolver needs, read and written in place.

mod header;
mod name;
mod query;
mod reply;
mod resolution;
mod response;

pub(crate) use header::{qtype, rcode};
pub use name::srv_domain;
pub(crate) use name::{reverse_address, service_owner};
pub(crate) use query::question_name;
pub(crate) use query::{Malformed, Query, new_query};
pub(crate) use reply::{Lifetime, age_ttl, is_failure, is_reply_to};
pub use resolution::Resolution;
pub(crate) use response::{Response, header_only, servfail, turn_into_servfail, write_reply};
