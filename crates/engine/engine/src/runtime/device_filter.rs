//! Limits the devices of a container that crun runs to those that runc would allow.
//!
//! crun's own filter always allows the host's console, and systemd 257 loses it at a reload. The kernel asks all filters of a
//! cgroup, and systemd leaves this one alone. So does crun, as long as no update names devices.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use disk::Mount;
use netstate::{Instruction, attach_device_filter};
use serde::Deserialize;
use serde_json::Value;

use super::cgroup;
use crate::user_namespace::in_user_namespace;

/// The character devices of every container: null, zero, full, random, urandom, tty, ptmx, terminals and tun.
const STANDARD: [(i32, Option<i32>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(2)),
    (136, None),
    (10, Some(200)),
];
const CONSOLE: (i32, i32) = (5, 1);

/// Operations of eBPF.
const LOAD: u8 = 0x61;
const AND: u8 = 0x54;
const SKIP_UNLESS: u8 = 0x55;
const SET: u8 = 0xb7;
const EXIT: u8 = 0x95;
/// The register that points to the request.
const FROM_REQUEST: u8 = 1;

/// A rule of the OCI specification. A missing or negative number stands for all.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    allow: bool,
    r#type: String,
    major: Option<i32>,
    minor: Option<i32>,
    access: String,
}

impl Rule {
    fn for_characters(major: i32, minor: Option<i32>) -> Self {
        Self {
            allow: true,
            r#type: "c".into(),
            major: Some(major),
            minor,
            access: "rwm".into(),
        }
    }

    /// Lists what a request must have: the offset of a word in `bpf_cgroup_dev_ctx`, a mask, and the value.
    fn conditions(&self) -> Vec<(i16, i32, i32)> {
        let rights = [('m', 1 << 16), ('r', 2 << 16), ('w', 4 << 16)];
        let lacking = rights
            .iter()
            .filter(|(letter, _)| !self.access.contains(*letter));
        let mut all = vec![(0, lacking.map(|(_, bit)| bit).sum(), 0)];
        match self.r#type.as_str() {
            "b" => all.push((0, 0xffff, 1)),
            "c" => all.push((0, 0xffff, 2)),
            _ => {}
        }
        for (offset, number) in [(4, self.major), (8, self.minor)] {
            if let Some(number @ 0..) = number {
                all.push((offset, -1, number));
            }
        }
        all
    }

    fn opens_console(&self) -> bool {
        let fits = |number: Option<i32>, wanted| {
            number.is_none_or(|number| number < 0 || number == wanted)
        };
        self.r#type != "b"
            && self.access != "m"
            && fits(self.major, CONSOLE.0)
            && fits(self.minor, CONSOLE.1)
    }
}

/// Applies the rules of a container's configuration to its cgroup, before its process starts.
pub(crate) fn attach(group: &str, bundle: &Path, pid: i32) -> io::Result<()> {
    // In a user namespace, containers cannot create device files, and the daemon cannot load a filter.
    if in_user_namespace() {
        return Ok(());
    }
    // A wrapper of the runtime may have added devices to the file.
    let spec: Value = serde_json::from_slice(&std::fs::read(bundle.join("config.json"))?)?;
    let mut rules = Vec::<Rule>::deserialize(&spec["linux"]["resources"]["devices"])?;
    // Of our rules, only the first one denies. Denials that a wrapper has added are left to crun's filter.
    rules.retain(|rule| rule.allow);
    if !cgroup::is_v2() {
        if rules.iter().any(Rule::opens_console) {
            return Ok(());
        }
        return std::fs::write(
            format!("/sys/fs/cgroup/devices{group}/devices.deny"),
            "c 5:1 rw",
        );
    }
    rules.extend(STANDARD.map(|(major, minor)| Rule::for_characters(major, minor)));
    rules.extend(mounted_by_hooks(&spec, &format!("/proc/{pid}"))?);
    let group = File::open(format!("/sys/fs/cgroup{group}"))?;
    attach_device_filter(&group.into(), &compile(&rules))
}

/// Allows the character devices that a hook has mounted. NVIDIA's hook adds them to the filters
/// that exist while it runs, which is before this one is attached.
fn mounted_by_hooks(spec: &Value, process: &str) -> io::Result<Vec<Rule>> {
    let has_hook = |stage| spec["hooks"][stage].get(0).is_some();
    if !has_hook("prestart") && !has_hook("createRuntime") {
        return Ok(Vec::new());
    }
    let number_of = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        file.file_type().is_char_device().then(|| file.rdev())
    };
    // A user's bind mount of a device or of its folder gives no right to open it.
    let mut bound_devices = Vec::new();
    let mut bound_folders = Vec::new();
    for mount in spec["mounts"].as_array().into_iter().flatten() {
        if let Some(source) = mount["source"].as_str()
            && source.starts_with('/')
        {
            bound_devices.extend(number_of(Path::new(source)));
            bound_folders.extend(mount["destination"].as_str());
        }
    }
    let root = Path::new(process).join("root");
    let mut rules = Vec::new();
    for Mount { point, .. } in disk::mounts(process)? {
        if let Ok(name) = point.strip_prefix("/dev")
            && !bound_folders.iter().any(|folder| point.starts_with(folder))
            && let Some(number) = number_of(&root.join("dev").join(name))
            && !bound_devices.contains(&number)
        {
            let major = libc::major(number) as i32;
            let minor = libc::minor(number) as i32;
            rules.push(Rule::for_characters(major, Some(minor)));
        }
    }
    rules.retain(|rule| !rule.opens_console());
    Ok(rules)
}

fn compile(rules: &[Rule]) -> Vec<Instruction> {
    let answer = |verdict| [Instruction(SET, 0, 0, verdict), Instruction(EXIT, 0, 0, 0)];
    let mut program = Vec::new();
    for rule in rules {
        let mut conditions = rule.conditions();
        while let Some((offset, mask, value)) = conditions.pop() {
            let rest_of_rule = 3 * conditions.len() as i16 + 2;
            program.extend([
                Instruction(LOAD, FROM_REQUEST, offset, 0),
                Instruction(AND, 0, 0, mask),
                Instruction(SKIP_UNLESS, 0, rest_of_rule, value),
            ]);
        }
        program.extend(answer(1));
    }
    program.extend(answer(0));
    program
}
