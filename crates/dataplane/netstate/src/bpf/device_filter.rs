//! Attaches a filter of devices to a cgroup. The engine compiles it.

use std::io;
use std::os::fd::OwnedFd;

use aya_obj::generated::{bpf_attach_type, bpf_insn, bpf_prog_type};

use super::sys::{self, Target};

/// An operation, the register that it reads, an offset and a constant. It writes register 0.
pub struct Instruction(pub u8, pub u8, pub i16, pub i32);

/// Other filters of the cgroup stay, and each of them has to allow a device.
pub fn attach_device_filter(cgroup: &OwnedFd, program: &[Instruction]) -> io::Result<()> {
    let encode = |&Instruction(code, source, off, imm): &Instruction| bpf_insn {
        code,
        _bitfield_1: bpf_insn::new_bitfield_1(0, source),
        off,
        imm,
    };
    let code = Vec::from_iter(program.iter().map(encode));
    let kind = bpf_prog_type::BPF_PROG_TYPE_CGROUP_DEVICE as u32;
    let hook = bpf_attach_type::BPF_CGROUP_DEVICE as u32;
    let loaded = sys::load(&code, c"", kind, hook, "")?;
    sys::attach(Target::Cgroup(cgroup), &loaded, hook, None)
}
