//! Segmentation offload for VXLAN packets on TUN devices before Linux 6.17 (`bpf/tun_offload.bpf.c` says how it works).

use std::collections::BTreeMap;
use std::io;

use super::link::{Direction, LinkProgram};
use super::object::{File, Source};

pub(super) static OBJECT: &File =
    &File(*include_bytes!(concat!(env!("OUT_DIR"), "/tun_offload.o")));

/// The mark of the packets that [`attach_tun_offload`] leads to packet sockets.
pub const TUN_OFFLOAD_MARK: u32 = 0x706f_6e75;

/// Leads TCP in VXLAN packets to the packet sockets of a TUN device instead of its queues, and lets the device take long ones.
///
/// `device` is an index in the calling thread's network namespace. The programs stay as long as the device.
pub fn attach_tun_offload(device: u32) -> io::Result<()> {
    let mut programs = Source::read(OBJECT)?.load(BTreeMap::new())?.programs;
    LinkProgram::take(&mut programs, "tun_receive", Direction::Ingress)?.attach(device)?;
    LinkProgram::take(&mut programs, "tun_send", Direction::Egress)?.attach(device)
}
