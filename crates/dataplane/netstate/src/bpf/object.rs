//! Loads programs and maps that `build.rs` compiled from `bpf/*.bpf.c`.
//!
//! `aya-obj` reads the object file. Its sister `aya` would load it too, but ends its programs with the process that loaded
//! them, or needs a mounted BPF file system.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use aya_obj::generated::{bpf_attach_type, bpf_prog_type};
use aya_obj::{Object, ProgramSection};

use super::sys::{self, Map, Shape, Target};

/// Begins the names of our programs and maps in the kernel, which keeps [`sys::NAME_LEN`] characters of a name.
const PREFIX: &str = "pontoon_";

/// An object file in the alignment that `aya-obj` needs.
#[repr(C, align(8))]
pub struct File<T: ?Sized = [u8]>(pub T);

/// A place in the kernel where programs are attached (`enum bpf_attach_type`).
pub type Hook = u32;

/// Programs that are not in the kernel yet.
pub struct Source(Object);

pub struct Program {
    pub hook: Hook,
    pub fd: OwnedFd,
}

/// Programs and maps in the kernel, by their names in the source.
pub struct Loaded {
    pub programs: BTreeMap<String, Program>,
    pub maps: BTreeMap<String, Map>,
}

impl Source {
    pub fn read(file: &File) -> io::Result<Self> {
        Object::parse(&file.0).map(Self).map_err(io::Error::other)
    }

    /// The hooks that the programs are for.
    pub fn hooks(&self) -> io::Result<Vec<Hook>> {
        let programs = self.0.programs.values();
        programs.map(|p| Ok(kind(&p.section)?.1)).collect()
    }

    /// The maps, by their names in the source.
    pub fn maps(&self) -> BTreeMap<String, Shape> {
        let maps = self.0.maps.iter();
        maps.map(|(name, map)| (name.clone(), shape(map))).collect()
    }

    /// Loads the programs. Maps in `found` that still have the shape of the source are used again.
    pub fn load(mut self, mut found: BTreeMap<String, (Shape, Map)>) -> io::Result<Loaded> {
        let mut maps = BTreeMap::new();
        for (name, shape) in self.maps() {
            let kernel_name = kernel_name(&name);
            let map = match found.remove(&kernel_name) {
                Some((found_shape, map)) if found_shape == shape => map,
                _ => Map::create(shape, &kernel_name)?,
            };
            maps.insert(name, map);
        }
        let definitions = std::mem::take(&mut self.0.maps);
        let references = maps.iter().filter_map(|(name, map)| {
            let definition = definitions.get(name)?;
            Some((name.as_str(), map.fd.as_raw_fd(), definition))
        });
        // No section has functions that are called: ours are all inlined.
        let no_calls = HashSet::new();
        (self.0.relocate_maps(references, &no_calls)).map_err(io::Error::other)?;

        let mut programs = BTreeMap::new();
        for (name, program) in &self.0.programs {
            let (kind, hook) = kind(&program.section)?;
            let function = self.0.functions.get(&program.function_key());
            let code = function.map_or(&[][..], |f| &f.instructions);
            let fd = sys::load(code, &self.0.license, kind, hook, &kernel_name(name))
                .map_err(|e| io::Error::new(e.kind(), format!("eBPF program `{name}`: {e}")))?;
            programs.insert(name.clone(), Program { hook, fd });
        }
        Ok(Loaded { programs, maps })
    }
}

/// The name of a program or map in the kernel.
pub fn kernel_name(name: &str) -> String {
    let full = format!("{PREFIX}{name}");
    full.chars().take(sys::NAME_LEN).collect()
}

/// Finds our program on a hook.
pub fn attached(target: Target<'_>, hook: Hook) -> io::Result<Option<OwnedFd>> {
    own(sys::attached(target, hook)?, |_| true)
}

/// Returns the first of these programs that is ours and has a `wanted` name.
pub fn own(programs: Vec<OwnedFd>, wanted: impl Fn(&str) -> bool) -> io::Result<Option<OwnedFd>> {
    for program in programs {
        let name = sys::name(&program)?;
        if name.starts_with(PREFIX) && wanted(&name) {
            return Ok(Some(program));
        }
    }
    Ok(None)
}

fn shape(map: &aya_obj::Map) -> Shape {
    Shape {
        kind: map.map_type(),
        key: map.key_size(),
        value: map.value_size(),
        entries: map.max_entries(),
        flags: map.map_flags(),
    }
}

/// The program type and hook that a section of the object file stands for.
fn kind(section: &ProgramSection) -> io::Result<(u32, Hook)> {
    let (kind, hook) = match section {
        ProgramSection::CgroupSockAddr { attach_type } => (
            bpf_prog_type::BPF_PROG_TYPE_CGROUP_SOCK_ADDR,
            bpf_attach_type::from(*attach_type),
        ),
        ProgramSection::CgroupSock { attach_type } => (
            bpf_prog_type::BPF_PROG_TYPE_CGROUP_SOCK,
            bpf_attach_type::from(*attach_type),
        ),
        ProgramSection::SchedClassifier => (
            bpf_prog_type::BPF_PROG_TYPE_SCHED_CLS,
            bpf_attach_type::BPF_TCX_INGRESS,
        ),
        other => {
            let error = format!("eBPF programs of the type {other:?} are not supported");
            return Err(io::Error::other(error));
        }
    };
    Ok((kind as u32, hook as u32))
}
