//! The JSON of Docker's Engine API, version 1.54: what clients send, and what they get.
//!
//! Types have the names of Docker's Go types (`github.com/moby/moby/api/types`), and the same fields in the same order. They also keep
//! Go's conventions, on which clients rely:
//!
//! | in Go | reading | writing |
//! |---|---|---|
//! | any field | missing or `null` means the zero value; the case of names does not matter | |
//! | slice, map | | `null` if unset |
//! | `omitempty` | | left out if empty |
//!
//! Addresses, prefixes, MAC addresses ([`address`]) and the names of ports ([`ports`]) have types where Docker 29 has them. Answers
//! show them in their normal form, and never an invalid one.
//!
//! The crate also has what several crates need in order to read requests and fail as Docker does:
//! [`Error`], ids ([`id`]), look-up by name ([`mod@reference`]), [`Filters`], small grammars ([`syntax`]), and
//! Go's rules for JSON ([`from_json`]). It does no I/O: what a request does is up to `engine`, `cnm`
//! and `swarm-node`, and HTTP to `engine-api`.

#![forbid(unsafe_code)]

pub mod address;
pub mod container;
mod error;
mod filters;
mod go;
pub mod id;
pub mod image;
pub mod leaving;
pub mod limits;
pub mod network;
pub mod overview;
pub mod own_labels;
pub mod plugin;
pub mod policies;
pub mod pontoon;
pub mod ports;
pub mod reference;
mod request;
pub mod swarm;
pub mod syntax;
pub mod system;
pub mod traffic;
pub mod volume;

pub use address::to_json_verbatim;
pub use error::{Error, ErrorKind, Result};
pub use filters::{Filters, Patterns};
pub use go::{
    Base64, Empty, StrSlice, Time, is_empty, no_items, null_default, null_values, str_slice,
};
pub use ports::{PortMap, PortSet};
pub use request::{GoJson, from_json, from_reply, from_request};
