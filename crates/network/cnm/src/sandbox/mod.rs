//! Operations on sandboxes: endpoints, files, resolvers, published ports.

pub(crate) mod announce;
pub(crate) mod endpoint;
pub(crate) mod files;
pub(crate) mod input_gate;
pub(crate) mod inspect;
pub(crate) mod legacy_links;
pub(crate) mod ports;
pub(crate) mod relay_filter;
pub(crate) mod resolver;
