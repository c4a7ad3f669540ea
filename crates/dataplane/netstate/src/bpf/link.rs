//! BPF programs on links. They stay there without a process.
//!
//! Linux 6.6 has hooks for them. Before, they were filters of traffic control, for which a link needs a special queueing discipline.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::OnceLock;

use rustix::io::Errno;

use super::object::{Hook, Program, kernel_name, own};
use super::sys::{self, Target};
use crate::netlink::{Nack, Protocol, Socket};
use crate::rtnetlink::filter;
pub use crate::rtnetlink::filter::{Direction, Slot};
use crate::rtnetlink::link::LOOPBACK;

/// A program for packets that a link receives or sends.
#[derive(Debug)]
pub struct LinkProgram {
    pub direction: Direction,
    slot: Slot,
    pub fd: OwnedFd,
}

/// `BPF_TCX_INGRESS` and `BPF_TCX_EGRESS`
fn hook(direction: Direction) -> Hook {
    match direction {
        Direction::Ingress => 46,
        Direction::Egress => 47,
    }
}

/// The slot of one of our programs follows from its name in the kernel. The names of the policy
/// filter begin with `guard_`.
fn slot_of(name: &str) -> Slot {
    if ["ip_", "guard_"]
        .iter()
        .any(|prefix| name.starts_with(&kernel_name(prefix)))
    {
        Slot::First
    } else {
        Slot::Usual
    }
}

fn has_hooks() -> bool {
    static HAS_HOOKS: OnceLock<bool> = OnceLock::new();
    let check = || sys::attached(Target::Link(LOOPBACK), hook(Direction::Ingress)).is_ok();
    *HAS_HOOKS.get_or_init(check)
}

fn failed(nack: Nack) -> io::Error {
    nack.errno.into()
}

/// All methods are about links of the calling thread's network namespace.
impl LinkProgram {
    /// Takes one of the programs that were loaded together.
    pub fn take(
        programs: &mut BTreeMap<String, Program>,
        name: &str,
        direction: Direction,
    ) -> io::Result<Self> {
        let Program { fd, .. } = programs.remove(name).ok_or(io::ErrorKind::NotFound)?;
        let slot = slot_of(&kernel_name(name));
        Ok(Self {
            direction,
            slot,
            fd,
        })
    }

    /// Finds our program on a link.
    pub fn on(link: u32, direction: Direction, slot: Slot) -> io::Result<Option<Self>> {
        let all = match has_hooks() {
            true => sys::attached(Target::Link(link), hook(direction))?,
            false => {
                let mut socket = Socket::open(Protocol::Route)?;
                let filters = socket.dump(filter::dump(link, direction)).map_err(failed)?;
                let ids = filters.iter().filter_map(|(_, body)| filter::parse(body));
                ids.map(sys::program).collect::<io::Result<_>>()?
            }
        };
        let found = own(all, |name| slot_of(name) == slot)?;
        Ok(found.map(|fd| Self {
            direction,
            slot,
            fd,
        }))
    }

    /// Attaches the program to a link, in place of our former one.
    pub fn attach(&self, link: u32) -> io::Result<()> {
        if has_hooks() {
            let old = Self::on(link, self.direction, self.slot)?.map(|old| old.fd);
            let hook = hook(self.direction);
            let attached = match (old, self.slot) {
                (None, Slot::First) => sys::attach_first(link, &self.fd, hook),
                (old, _) => sys::attach(Target::Link(link), &self.fd, hook, old.as_ref()),
            };
            return match attached {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                result => result,
            };
        }
        let mut socket = Socket::open(Protocol::Route)?;
        match socket.request(filter::create_clsact(link)) {
            Err(nack) if nack.errno != Errno::EXIST => return Err(failed(nack)),
            _ => {}
        }
        let fd = self.fd.as_raw_fd() as u32;
        let attach = filter::attach(
            link,
            self.direction,
            self.slot,
            fd,
            &kernel_name("fast_path"),
        );
        socket.request(attach).map(drop).map_err(failed)
    }

    pub fn detach(&self, link: u32) -> io::Result<()> {
        if has_hooks() {
            return sys::detach(Target::Link(link), &self.fd, hook(self.direction));
        }
        let mut socket = Socket::open(Protocol::Route)?;
        let detach = filter::detach(link, self.direction, self.slot);
        socket.request(detach).map(drop).map_err(failed)
    }
}
