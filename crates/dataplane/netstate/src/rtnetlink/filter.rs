//! BPF programs on links as filters of traffic control: `RTM_NEWTFILTER` and related messages (linux/rtnetlink.h, linux/pkt_cls.h).

use crate::netlink::wire::{self, Msg, attr};

const RTM_NEWQDISC: u16 = 36;
const RTM_NEWTFILTER: u16 = 44;
const RTM_DELTFILTER: u16 = 45;
const RTM_GETTFILTER: u16 = 46;

/// Size of `struct tcmsg`.
const FIXED: usize = 20;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_ID: u16 = 11;
/// The program's result is what happens to the packet.
const DIRECT_ACTION: u32 = 1;

/// The queueing discipline `clsact`, which has no queue, but filters in both directions.
const CLSACT: u32 = 0xffff_0000;
const CLSACT_PARENT: u32 = 0xffff_fff1;
const ALL_PROTOCOLS: u16 = 3;

/// The place of a program among ours on the same link. The number is its filter's priority: any would do that others do not use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// For policy filters, which have to see packets before the fast path; and for the fast path on
    /// a TUN device, before `tun_offload`.
    First = 4788,
    Usual = 4789,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    /// The part of `clsact` that filters packets of this direction.
    fn parent(self) -> u32 {
        match self {
            Self::Ingress => 0xffff_fff2,
            Self::Egress => 0xffff_fff3,
        }
    }
}

fn message(kind: u16, flags: u16, link: u32, [handle, parent, info]: [u32; 3]) -> Msg {
    let words = [0, link, handle, parent, info];
    let fixed: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
    Msg::new(kind, flags, &fixed)
}

fn info(slot: Slot) -> u32 {
    (slot as u32) << 16 | u32::from(ALL_PROTOCOLS.to_be())
}

/// Creates the place for filters. Fails with `EEXIST` if the link has it.
pub fn create_clsact(link: u32) -> Msg {
    let flags = wire::CREATE | wire::EXCL;
    let mut msg = message(RTM_NEWQDISC, flags, link, [CLSACT, CLSACT_PARENT, 0]);
    msg.str(TCA_KIND, "clsact");
    msg
}

/// Attaches a program, in place of our former one.
pub fn attach(link: u32, direction: Direction, slot: Slot, program: u32, name: &str) -> Msg {
    let place = [1, direction.parent(), info(slot)];
    let mut msg = message(RTM_NEWTFILTER, wire::CREATE, link, place);
    msg.str(TCA_KIND, "bpf").nest(TCA_OPTIONS, |options| {
        options
            .u32(TCA_BPF_FD, program)
            .str(TCA_BPF_NAME, name)
            .u32(TCA_BPF_FLAGS, DIRECT_ACTION);
    });
    msg
}

/// Attaches a classic program, an array of `struct sock_filter`, in place of our former one.
pub fn attach_classic(link: u32, direction: Direction, program: &[u8]) -> Msg {
    let place = [1, direction.parent(), info(Slot::Usual)];
    let instructions = (program.len() / size_of::<libc::sock_filter>()) as u16;
    let mut msg = message(RTM_NEWTFILTER, wire::CREATE, link, place);
    msg.str(TCA_KIND, "bpf").nest(TCA_OPTIONS, |options| {
        options
            .put(TCA_BPF_OPS_LEN, &instructions.to_ne_bytes())
            .put(TCA_BPF_OPS, program)
            .u32(TCA_BPF_FLAGS, DIRECT_ACTION);
    });
    msg
}

pub fn detach(link: u32, direction: Direction, slot: Slot) -> Msg {
    let place = [1, direction.parent(), info(slot)];
    let mut msg = message(RTM_DELTFILTER, 0, link, place);
    msg.str(TCA_KIND, "bpf");
    msg
}

pub fn dump(link: u32, direction: Direction) -> Msg {
    message(RTM_GETTFILTER, 0, link, [0, direction.parent(), 0])
}

/// Returns the id of the program in an answer to [`dump`].
pub fn parse(body: &[u8]) -> Option<u32> {
    let options = attr(body.get(FIXED..)?, TCA_OPTIONS)?;
    wire::u32_at(attr(options, TCA_BPF_ID)?, 0)
}

/// Returns the classic program in an answer to [`dump`].
pub fn parse_classic(body: &[u8]) -> Option<&[u8]> {
    attr(attr(body.get(FIXED..)?, TCA_OPTIONS)?, TCA_BPF_OPS)
}
