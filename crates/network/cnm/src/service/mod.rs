//! Keeps the rows of services up to date, and what the routing mesh needs beside them on this host.

pub(crate) mod ingress;
pub(crate) mod return_path;
pub(crate) mod update;
