//! BPF programs. Their source is C, in `bpf/*.bpf.c` beside `src`; `build.rs` compiles it.
//!
//! * `balance`: load balancing in sockets
//! * `connected_udp`: moves connected UDP sockets off backends that are gone
//! * `connections`: fills and sweeps the policy filter's conntrack
//! * `device_filter`: loads the engine's filter of a container's devices
//! * `fast_path`: packets between hosts, past bridge and VXLAN device
//! * `policy_filter`: which packets a container sends and receives
//! * `policy_names`: the addresses that rules about DNS names allow
//! * `link`: attaches programs to links
//! * `object`: loads the compiled programs and their maps
//! * `receive_again`: returns a packet to the link that it came from
//! * `service_maps`: the maps of services and their backends
//! * `sys`: the system call
//! * `tun_offload`: long VXLAN packets through TUN devices of older kernels
//!
//! The tests are in `crafted_packets`, which needs root, and in `map_layouts`.

mod balance;
mod connected_udp;
mod connections;
#[cfg(test)]
mod crafted_packets;
pub mod device_filter;
mod fast_path;
mod link;
#[cfg(test)]
mod map_layouts;
mod object;
pub mod policy_filter;
mod policy_names;
pub mod receive_again;
mod service_maps;
mod sys;
mod tun_offload;

pub use balance::{Balancer, NetnsCookie};
pub use fast_path::{FastPath, Place, SPOOFED_MAC_MARK, Tunnel};
pub use link::{Direction, LinkProgram, Slot};
pub use policy_names::{NameGrant, ResolvedAddresses};
pub use receive_again::{NOTE_LINK_MARK, RECEIVE_AGAIN_MARK};
pub use sys::now;
pub use tun_offload::{TUN_OFFLOAD_MARK, attach_tun_offload};
