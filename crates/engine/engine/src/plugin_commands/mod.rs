//! The engine's methods for `docker plugin`. `plugin` keeps the plugins, and runs them.

mod install;
mod manage;
mod push;
