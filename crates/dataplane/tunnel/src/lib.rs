//! Carries IP packets between a TUN device and other hosts, in a process of its own that keeps running while the daemon
//! restarts.
//!
//! ```text
//!   TUN device ──► split (GSO) ──► frame, encrypt ───────────────► UDP ──► other hosts
//!              ◄── merge (GRO) ◄── check ICV and replay window ◄──     ◄──
//! ```
//!
//! With GSO and GRO, the device and the UDP socket each pass up to 64 KiB at once. So there is one
//! system call for dozens of packets, not two for each.
//!
//! Each core has a queue of the device, a socket and a thread. `docs/speed.md` says what limits them.
//!
//! A [`Supervisor`] sends the process its complete [`Config`] whenever it changes; [`serve`] is the process. The TUN device
//! with its addresses and routes belongs to the caller, who declares it to `netstate`. It exists without the process, and
//! packets are dropped then.
//!
//! | file | job |
//! |---|---|
//! | `pump.rs` | moves packets between the device and the socket |
//! | `gso.rs`, `gro.rs` | segmentation and receive offload |
//! | `esp_udp/`, `docker_esp/`, `plain.rs` | framings: ESP in UDP, Docker's ESP, flannel's `udp` |
//! | `esp.rs`, `replay.rs` | AES-GCM, replay protection |
//! | `endpoints/`, `relays.rs` | the paths to a peer: keepalives, roaming, the choice of relays |
//! | `esp_udp/swarm/` | the protocol of `PROTOCOL.md`: home relays, and the messages between the tunnels |
//! | `member/` | its cores: Noise handshake, sessions, hole punching, path MTU |
//! | `esp_udp/overlay.rs` | the simpler protocol of encrypted overlay networks |
//! | `fragment.rs` | fits packets into the path MTU |
//! | `wire.rs`, `udp.rs`, `tcp.rs` | the network, which tests replace by a simulation |
//! | `handover.rs` | takes over from the former process at an upgrade |

mod checksum;
mod cipher;
mod config;
mod counter;
pub mod device;
mod docker_esp;
mod endpoints;
mod esp;
mod esp_udp;
mod fragment;
mod framing;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gro;
mod gso;
mod handover;
mod host_key;
mod layout;
mod local;
mod member;
mod offload;
mod peer;
mod plain;
mod process;
mod pump;
mod relays;
mod replay;
mod sockets;
mod spi_probe;
mod swarm_host;
mod sys;
mod tcp;
#[cfg(test)]
mod tests;
mod tun;
mod udp;
mod vxlan_queue;
mod waiting;
mod wire;

use std::ffi::OsString;
use std::path::PathBuf;

pub use config::{
    Association, Config, DockerEsp, Framing, KeyStatus, Mesh, NotDirect, Overlay, PathKind,
    PathStatus, PeerStatus, Plain, SpiHash, Status, Swarm, SwarmKey, SwarmPeer,
};
pub use host_key::{HostKey, PublicKey};
pub use local::{is_private, public_addresses};
pub use process::serve;
pub use spi_probe::probe_spi_hashes;

/// Keeps the process running. `None` stops it.
pub type Supervisor = sidecar::Supervisor<Option<Config>, Status>;

/// `socket` is the path of the process's control socket. `arguments` start this program so that it calls [`serve`].
pub fn supervise(socket: PathBuf, arguments: Vec<OsString>) -> Supervisor {
    Supervisor::start("tunnel", socket, arguments)
}
