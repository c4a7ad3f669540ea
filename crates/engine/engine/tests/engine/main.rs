//! Tests of the engine with a real runtime, monitor and kernel, each in its own namespaces. They need root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod copy;
mod daemon_restart;
mod errors;
mod hanging_runtime;
mod images;
mod lifecycle;
mod limits;
mod networks;
mod pull;
mod speed;
mod streams;
mod volumes;
mod world;
