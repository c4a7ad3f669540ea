//! The system call bpf(2), with the commands that we need (linux/bpf.h).

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use aya_obj::generated::bpf_insn;

const MAP_CREATE: libc::c_int = 0;
const MAP_LOOKUP: libc::c_int = 1;
const MAP_UPDATE: libc::c_int = 2;
const MAP_DELETE: libc::c_int = 3;
const MAP_NEXT_KEY: libc::c_int = 4;
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_DETACH: libc::c_int = 9;
const PROG_FD_BY_ID: libc::c_int = 13;
const MAP_FD_BY_ID: libc::c_int = 14;
const INFO_BY_FD: libc::c_int = 15;
const PROG_QUERY: libc::c_int = 16;
const MAP_READ_BATCH: libc::c_int = 24;
const MAP_TAKE_BATCH: libc::c_int = 25;

/// Allows others to attach programs to the same cgroup.
const ALLOW_MULTI: u32 = 2;
const REPLACE: u32 = 4;
const BEFORE: u32 = 8;
/// The most programs that are listed for a hook.
const MAX_PROGRAMS: usize = 64;
/// The most maps that are listed for a program.
const MAX_MAPS: usize = 16;
/// The length of a program's or map's name.
pub const NAME_LEN: usize = 15;
/// How much of the verifier's log is read.
const LOG_LEN: usize = 1 << 16;

/// The time that programs get from `bpf_ktime_get_ns`.
pub fn now() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is a valid place for the result. This clock always exists.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// `union bpf_attr`, or one of the kernel's info structs, with fields written and read by offset.
#[repr(C, align(8))]
struct Fields([u8; 144]);

impl Fields {
    fn new() -> Self {
        Self([0; 144])
    }
    fn u32(mut self, at: usize, value: u32) -> Self {
        self.0[at..at + 4].copy_from_slice(&value.to_ne_bytes());
        self
    }
    fn fd(self, at: usize, fd: &OwnedFd) -> Self {
        self.u32(at, fd.as_raw_fd() as u32)
    }
    fn pointer<T>(mut self, at: usize, to: *const T) -> Self {
        self.0[at..at + 8].copy_from_slice(&(to as u64).to_ne_bytes());
        self
    }
    fn name(mut self, at: usize, name: &str) -> Self {
        for (to, from) in self.0[at..at + NAME_LEN].iter_mut().zip(name.bytes()) {
            *to = from;
        }
        self
    }

    fn read_u32(&self, at: usize) -> u32 {
        let mut bytes = [0; 4];
        bytes.copy_from_slice(&self.0[at..at + 4]);
        u32::from_ne_bytes(bytes)
    }
    fn read_name(&self, at: usize) -> String {
        let name = self.0[at..at + NAME_LEN + 1].split(|b| *b == 0).next();
        String::from_utf8_lossy(name.unwrap_or_default()).into_owned()
    }
}

fn call(command: libc::c_int, attr: &mut Fields) -> io::Result<libc::c_long> {
    // SAFETY: the attribute has the given length and is zero where no field was set. Its pointers are to buffers that the
    // callers below keep alive during the call, and that are as long as the kernel expects.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attr, size_of::<Fields>()) };
    match result {
        0.. => Ok(result),
        _ => Err(io::Error::last_os_error()),
    }
}

fn new_fd(command: libc::c_int, mut attr: Fields) -> io::Result<OwnedFd> {
    let fd = call(command, &mut attr)?;
    // SAFETY: these commands return a file descriptor that nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}

fn is_absent(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOENT)
}

/// The parameters of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub kind: u32,
    pub key: u32,
    pub value: u32,
    pub entries: u32,
    pub flags: u32,
}

pub struct Map {
    pub fd: OwnedFd,
    key: usize,
    value: usize,
    entries: usize,
}

impl Map {
    pub fn create(shape: Shape, name: &str) -> io::Result<Self> {
        let attr = Fields::new()
            .u32(0, shape.kind)
            .u32(4, shape.key)
            .u32(8, shape.value)
            .u32(12, shape.entries)
            .u32(16, shape.flags)
            .name(28, name);
        Ok(Self::of(new_fd(MAP_CREATE, attr)?, shape))
    }

    fn of(fd: OwnedFd, shape: Shape) -> Self {
        Self {
            fd,
            key: shape.key as usize,
            value: shape.value as usize,
            entries: shape.entries as usize,
        }
    }

    /// Returns the number by which other processes can open this map.
    pub fn id(&self) -> io::Result<u32> {
        let mut info = Fields::new();
        read_info(&self.fd, &mut info)?;
        Ok(info.read_u32(4))
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            fd: self.fd.try_clone()?,
            ..*self
        })
    }

    /// The attribute for a command on one entry. Fails if the key or value has the wrong length, because the kernel would
    /// read beyond its end.
    fn entry(&self, key: &[u8], value: Option<&[u8]>) -> io::Result<Fields> {
        if key.len() != self.key || value.is_some_and(|v| v.len() != self.value) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let attr = Fields::new().fd(0, &self.fd).pointer(8, key.as_ptr());
        Ok(match value {
            Some(value) => attr.pointer(16, value.as_ptr()),
            None => attr,
        })
    }

    pub fn set(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        call(MAP_UPDATE, &mut self.entry(key, Some(value))?).map(drop)
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut value = vec![0u8; self.value];
        let mut attr = self.entry(key, None)?.pointer(16, value.as_mut_ptr());
        match call(MAP_LOOKUP, &mut attr) {
            Ok(_) => Ok(Some(value)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Removes a key if it exists.
    pub fn remove(&self, key: &[u8]) -> io::Result<()> {
        match call(MAP_DELETE, &mut self.entry(key, None)?) {
            Err(error) if !is_absent(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes all entries of a hash map, and calls `each` with their keys and values.
    pub fn drain(&self, each: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        self.batches(MAP_TAKE_BATCH, each)
    }

    /// Calls `each` with the keys and values of a hash map.
    pub fn for_each(&self, each: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        self.batches(MAP_READ_BATCH, each)
    }

    fn batches(&self, command: libc::c_int, mut each: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        const AT_ONCE: usize = 512;
        let (mut keys, mut values) = (
            vec![0u8; AT_ONCE * self.key],
            vec![0u8; AT_ONCE * self.value],
        );
        // The bucket to go on with.
        let mut bucket = 0u32;
        loop {
            let position = &raw mut bucket;
            let attr = Fields::new().pointer(0, position).pointer(8, position);
            let attr = attr
                .pointer(16, keys.as_mut_ptr())
                .pointer(24, values.as_mut_ptr());
            let mut attr = attr.u32(32, AT_ONCE as u32).fd(36, &self.fd);
            let is_last = match call(command, &mut attr) {
                Ok(_) => false,
                Err(error) if is_absent(&error) => true,
                Err(error) => return Err(error),
            };
            let entries = keys.chunks(self.key).zip(values.chunks(self.value));
            entries
                .take(attr.read_u32(32) as usize)
                .for_each(|(key, value)| each(key, value));
            if is_last {
                return Ok(());
            }
        }
    }

    /// While programs delete entries, the kernel may start over: keys are then repeated, and in the worst case missing.
    pub fn keys(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        while keys.len() <= 2 * self.entries {
            let mut next = vec![0u8; self.key];
            let last = keys.last().map_or(std::ptr::null(), |key| key.as_ptr());
            let attr = Fields::new().fd(0, &self.fd).pointer(8, last);
            match call(MAP_NEXT_KEY, &mut attr.pointer(16, next.as_mut_ptr())) {
                Ok(_) => keys.push(next),
                Err(error) if is_absent(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(keys)
    }
}

/// Loads a program of a type (`enum bpf_prog_type`) for a hook. The kernel verifies it first; its reason to refuse it is in
/// the error.
pub fn load(
    instructions: &[bpf_insn],
    license: &CStr,
    kind: u32,
    hook: u32,
    name: &str,
) -> io::Result<OwnedFd> {
    let attr = || {
        Fields::new()
            .u32(0, kind)
            .u32(4, instructions.len() as u32)
            .pointer(8, instructions.as_ptr())
            .pointer(16, license.as_ptr())
            .name(48, name)
            .u32(68, hook)
    };
    new_fd(PROG_LOAD, attr()).or_else(|error| {
        let mut log = vec![0u8; LOG_LEN];
        let logged = attr().u32(24, 1).u32(28, LOG_LEN as u32);
        new_fd(PROG_LOAD, logged.pointer(32, log.as_mut_ptr())).map_err(|_| {
            let text = String::from_utf8_lossy(&log);
            let lines = text.trim_end_matches('\0').lines();
            // The last line counts instructions.
            match lines.rev().find(|line| !line.starts_with("processed ")) {
                Some(reason) => io::Error::new(error.kind(), format!("{error}: {reason}")),
                None => error,
            }
        })
    })
}

/// Runs a program once on a frame and its `struct __sk_buff`, and updates both. Returns the
/// program's verdict, which the kernel does not carry out.
#[cfg(test)]
pub fn test_run(program: &OwnedFd, frame: &mut Vec<u8>, context: &mut [u8]) -> io::Result<i32> {
    const PROG_TEST_RUN: libc::c_int = 10;
    let mut output = vec![0u8; 4096];
    let context_len = context.len() as u32;
    let context = context.as_mut_ptr();
    let mut attr = Fields::new()
        .fd(0, program)
        .u32(8, frame.len() as u32)
        .u32(12, output.len() as u32)
        .pointer(16, frame.as_ptr())
        .pointer(24, output.as_mut_ptr())
        .u32(40, context_len)
        .u32(44, context_len)
        .pointer(48, context)
        .pointer(56, context);
    call(PROG_TEST_RUN, &mut attr)?;
    output.truncate(attr.read_u32(12) as usize);
    *frame = output;
    Ok(attr.read_u32(4).cast_signed())
}

/// Something that programs can be attached to.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    Cgroup(&'a OwnedFd),
    /// A link of the calling thread's network namespace, by its index.
    Link(u32),
}

impl Target<'_> {
    fn number(self) -> u32 {
        match self {
            Target::Cgroup(fd) => fd.as_raw_fd() as u32,
            Target::Link(index) => index,
        }
    }
}

/// Attaches a program to a hook. `replace` is the program that it replaces, if any.
pub fn attach(
    target: Target<'_>,
    program: &OwnedFd,
    hook: u32,
    replace: Option<&OwnedFd>,
) -> io::Result<()> {
    let flags = match target {
        Target::Cgroup(_) => ALLOW_MULTI,
        Target::Link(_) => 0,
    };
    let attr = Fields::new().u32(0, target.number()).fd(4, program);
    let attr = attr.u32(8, hook);
    let mut attr = match replace {
        Some(old) => attr.u32(12, flags | REPLACE).fd(16, old),
        None => attr.u32(12, flags),
    };
    call(PROG_ATTACH, &mut attr).map(drop)
}

/// Attaches a program to a link, before all others.
pub fn attach_first(link: u32, program: &OwnedFd, hook: u32) -> io::Result<()> {
    let attr = Fields::new().u32(0, link).fd(4, program);
    call(PROG_ATTACH, &mut attr.u32(8, hook).u32(12, BEFORE)).map(drop)
}

pub fn detach(target: Target<'_>, program: &OwnedFd, hook: u32) -> io::Result<()> {
    let attr = Fields::new().u32(0, target.number()).fd(4, program);
    call(PROG_DETACH, &mut attr.u32(8, hook)).map(drop)
}

/// Lists the programs that are attached to a hook.
pub fn attached(target: Target<'_>, hook: u32) -> io::Result<Vec<OwnedFd>> {
    let mut ids = [0u32; MAX_PROGRAMS];
    let attr = Fields::new().u32(0, target.number()).u32(4, hook);
    let mut attr = attr
        .pointer(16, ids.as_mut_ptr())
        .u32(24, MAX_PROGRAMS as u32);
    call(PROG_QUERY, &mut attr)?;
    let count = (attr.read_u32(24) as usize).min(MAX_PROGRAMS);
    ids[..count].iter().copied().map(program).collect()
}

/// Opens a program by its id.
pub fn program(id: u32) -> io::Result<OwnedFd> {
    by_id(PROG_FD_BY_ID, id)
}

fn by_id(command: libc::c_int, id: u32) -> io::Result<OwnedFd> {
    new_fd(command, Fields::new().u32(0, id))
}

/// Reads the kernel's info struct about a program or map.
fn read_info(object: &OwnedFd, info: &mut Fields) -> io::Result<()> {
    let attr = Fields::new()
        .fd(0, object)
        .u32(4, size_of::<Fields>() as u32)
        .pointer(8, info.0.as_mut_ptr());
    call(INFO_BY_FD, &mut { attr }).map(drop)
}

pub fn name(program: &OwnedFd) -> io::Result<String> {
    let mut info = Fields::new();
    read_info(program, &mut info)?;
    Ok(info.read_name(64))
}

/// Lists the maps of a program, with their names.
pub fn maps(program: &OwnedFd) -> io::Result<Vec<(String, (Shape, Map))>> {
    let mut ids = [0u32; MAX_MAPS];
    // `struct bpf_prog_info`
    let mut info = Fields::new()
        .u32(52, MAX_MAPS as u32)
        .pointer(56, ids.as_mut_ptr());
    read_info(program, &mut info)?;
    let count = (info.read_u32(52) as usize).min(MAX_MAPS);
    ids[..count].iter().copied().map(map).collect()
}

/// Opens a map by its id, and returns it with its name.
pub fn map(id: u32) -> io::Result<(String, (Shape, Map))> {
    let fd = by_id(MAP_FD_BY_ID, id)?;
    // `struct bpf_map_info`
    let mut info = Fields::new();
    read_info(&fd, &mut info)?;
    let shape = Shape {
        kind: info.read_u32(0),
        key: info.read_u32(8),
        value: info.read_u32(12),
        entries: info.read_u32(16),
        flags: info.read_u32(20),
    };
    Ok((info.read_name(24), (shape, Map::of(fd, shape))))
}
