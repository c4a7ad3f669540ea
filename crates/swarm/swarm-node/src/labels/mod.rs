//! Labels of a service that set options for which Docker's command line has no flag.

pub mod balance;
pub mod host_access;
pub mod publish;
