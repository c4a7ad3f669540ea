//! The monitor and the OCI runtime, the programs that run containers, and the processes and cgroups that they create.

pub(crate) mod api_socket;
pub(crate) mod apparmor;
pub(crate) mod attach;
pub(crate) mod bundle;
pub(crate) mod cgroup;
pub(crate) mod conmon;
pub(crate) mod device_filter;
pub(crate) mod failure;
pub(crate) mod monitor;
mod monitor_scope;
pub(crate) mod oci;
pub(crate) mod outer_filter;
mod plain_runc;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod runc_escapes;
pub(crate) mod signal;
mod spawn;
pub(crate) mod systemd;
