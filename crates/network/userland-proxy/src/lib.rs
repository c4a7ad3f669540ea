//! Passes on connections to published ports in processes of its own, where the kernel alone cannot do it. The processes keep
//! running while the daemon restarts, and the crate `sidecar` supervises them.
//!
//! There are two kinds:
//!
//! **The PROXY relay** serves tasks that want a header with the client's address in front of each connection (the PROXY
//! protocol, <https://www.haproxy.org/download/2.9/doc/proxy-protocol.txt>). It runs in the routing mesh's sandbox
//! (`cnm::Controller::set_ingress`):
//!
//! ```text
//!   client ─► host ─► docker_gwbridge ─► sandbox:8080 ─► relay ─► sandbox:8080 ─► task
//!             node:8080 ─► sandbox:8080  ─► relay's port          ─► task:8080, any healthy task that wants the header
//! ```
//!
//! Both translations are nftables rules, so the relay knows nothing of ports, tasks or networks. It learns from the socket
//! which address the client connected to, and from the host's conntrack table which address the client has, even if the
//! host has translated it since. [`ProxySupervisor`] starts the process when a port needs it, finds it again after a restart
//! of the daemon, and stops it when no port does.
//!
//! **The port process** serves published ports in the host's namespace that the kernel does not translate: ports on the
//! host's IPv6 addresses for containers and services with only IPv4, and all TCP and UDP ports with `--iptables=false`. [`PortSupervisor`] sends it
//! the complete list of ports whenever the list changes.
//!
//! Invariant: a PROXY header is never a guess. If the client's address cannot be determined, the connection is closed.
//!
//! This crate does not decide which ports need a process: `cnm` does.
#![forbid(unsafe_code)]

mod connection;
mod datagrams;
mod forward_rules;
mod ipv4_rules;
mod listener;
mod port_process;
mod port_supervisor;
mod process;
mod proxy_header;
mod proxy_process;
mod proxy_supervisor;
mod splice;

pub use port_process::serve_ports;
pub use port_supervisor::PortSupervisor;
pub use proxy_process::serve_proxy;
pub use proxy_supervisor::ProxySupervisor;
