//! The program of [`Row::ReceiveAgain`](crate::Row::ReceiveAgain), on the loopback interface of the calling thread's namespace.

use std::collections::BTreeMap;
use std::io;

use super::link::{Direction, LinkProgram, Slot};
use super::object::{File, Source};
use crate::rtnetlink::link::LOOPBACK;

static OBJECT: &File = &File(*include_bytes!(concat!(
    env!("OUT_DIR"),
    "/receive_again.o"
)));

/// The mark of the packets that [`Row::ReceiveAgain`](crate::Row::ReceiveAgain) is for. They keep it.
pub const RECEIVE_AGAIN_MARK: u32 = 0x706f_6167;
/// Marks the copy of a fragment, which tells the program the incoming link.
pub const NOTE_LINK_MARK: u32 = 0x706f_6e6c;
/// Marks a packet of a local socket that is to arrive on the link whose index is its priority.
pub const PROBE_MARK: u32 = 0x706f_7370;

pub fn attach() -> io::Result<()> {
    let mut programs = Source::read(OBJECT)?.load(BTreeMap::new())?.programs;
    LinkProgram::take(&mut programs, "ip_again", Direction::Egress)?.attach(LOOPBACK)
}

pub fn detach() -> io::Result<()> {
    match LinkProgram::on(LOOPBACK, Direction::Egress, Slot::First)? {
        Some(program) => program.detach(LOOPBACK),
        None => Ok(()),
    }
}
