//! The built-in seccomp profile as two filters. Otherwise runc compiles the whole profile for each start and each exec.
//!
//! ```text
//!   daemon ── loads the outer filter ─► monitor ─► runc ── loads the inner filter ─► the container's process
//! ```
//!
//! Filters are inherited, and the strictest answer counts. The outer one is the profile's allow-list plus the calls that runc
//! needs. The inner one, in `config.json`, is a short deny-list that refuses those calls again.
//!
//! A process that somebody starts with `runc exec` gets only the inner filter. So that filter also refuses the other known calls
//! that the profile refuses. It has no rules for `socket` and `personality`.
//!
//! Only amd64 has the split.

use std::collections::BTreeSet;
use std::ffi::c_long;

use libc::{BPF_ABS, BPF_JA, BPF_JEQ, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, BPF_W, sock_filter};
use serde_json::{Value, json};
use syscall_numbers::{x32, x86_64};
use syscalls::x86;

use super::allowed_calls::{self, ENOSYS, EPERM, PERSONALITIES};
use super::profile::Machine;

/// An annotation of a configuration that has only the inner filter.
pub(super) const MARK: &str = "org.pontoon.seccomp.split";

/// The system calls that runc needs to set up a container or an exec. libseccomp 2.5.2 knows all of these names.
const OF_RUNC: &str =
    "bpf chroot clone clone3 fsconfig fsmount fsopen fspick keyctl mount mount_setattr move_mount
    open_tree pidfd_getfd pivot_root setdomainname sethostname setns umount2 unshare";

/// Offsets in `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const ARGUMENT_LOW: u32 = 16;
const ARGUMENT_HIGH: u32 = 20;

const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
const AUDIT_ARCH_I386: u32 = 0x4000_0003;
/// The numbers of x32 begin here. They belong to the architecture x86_64.
const X32: u32 = 0x4000_0000;
/// No ABI has this many system calls.
const CALLS: u32 = 1024;

/// Whether this output of `runc --version` promises that the inner filter refuses all of [`OF_RUNC`]. runc skips the names that its
/// libseccomp does not know.
pub(crate) fn suits(runc_version: &str) -> bool {
    let mut lines = runc_version.lines();
    let library = lines.find_map(|line| line.strip_prefix("libseccomp: "));
    let parts = library.unwrap_or_default().split('.');
    let numbers = parts.map_while(|part| part.parse::<u32>().ok());
    cfg!(target_arch = "x86_64") && numbers.ge([2, 5, 2])
}

/// Returns a configuration with only the inner filter. `None` if it has another profile, or hooks, which would inherit the outer one.
pub(crate) fn inner(spec: &Value) -> Option<Value> {
    let capabilities = capabilities(spec);
    let machine = amd64(&capabilities);
    if spec.get("hooks").is_some() || spec["linux"]["seccomp"] != allowed_calls::filter(&machine) {
        return None;
    }
    let mut split = spec.clone();
    split["linux"]["seccomp"] = allowed_calls::deny_list(&machine);
    split["annotations"][MARK] = json!("true");
    Some(split)
}

/// Returns the filter under which the runtime has to be called for this configuration, if it has only the inner one.
pub(crate) fn outer(spec: &Value) -> Option<Vec<sock_filter>> {
    spec["annotations"].get(MARK)?;
    let mut allowed = allowed_calls::allowed(&amd64(&capabilities(spec)));
    allowed.extend(OF_RUNC.split_whitespace());

    let mut wide = vec![load(NUMBER)];
    wide.extend(abi(0, x86_64::sys_call_name, &allowed, true));
    wide.extend([jump_if(BPF_JGT, X32 - 1, 1, 0), refuse(ENOSYS)]);
    wide.extend(abi(X32, x32::sys_call_name, &allowed, false));
    wide.push(refuse(ENOSYS));

    let mut program = vec![
        load(ARCHITECTURE),
        jump_if(BPF_JEQ, AUDIT_ARCH_X86_64, 1, 0),
        statement(BPF_JMP | BPF_JA, wide.len() as u32),
    ];
    program.extend(wide);
    program.extend([
        jump_if(BPF_JEQ, AUDIT_ARCH_I386, 1, 0),
        statement(BPF_RET, libc::SECCOMP_RET_KILL_THREAD),
        load(NUMBER),
    ]);
    let i386_name = |number| Some(x86::Sysno::new(number as usize)?.name());
    program.extend(abi(0, i386_name, &allowed, false));
    program.push(refuse(ENOSYS));
    Some(program)
}

fn capabilities(spec: &Value) -> Vec<String> {
    let bounding = &spec["process"]["capabilities"]["bounding"];
    serde_json::from_value(bounding.clone()).unwrap_or_default()
}

fn amd64(capabilities: &[String]) -> Machine<'_> {
    Machine {
        architecture: "x86_64",
        // The built-in profile is the same for all kernels.
        kernel: "",
        capabilities,
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Answer {
    Allow,
    Refuse,
    Socket,
    Personality,
}

/// Answers an ABI's calls from `first` up to the newest allowed one. With a higher number, the program goes on after this part.
fn abi(
    first: u32,
    name_of: fn(c_long) -> Option<&'static str>,
    allowed: &BTreeSet<&str>,
    has_wide_arguments: bool,
) -> Vec<sock_filter> {
    let answer = |number: u32| match name_of(number as c_long) {
        Some("socket") => Answer::Socket,
        Some("personality") => Answer::Personality,
        Some(name) if allowed.contains(name) => Answer::Allow,
        _ => Answer::Refuse,
    };
    let mut answers = Vec::from_iter((first..first + CALLS).map(answer));
    while answers.last() == Some(&Answer::Refuse) {
        answers.pop();
    }
    let mut program = Vec::new();
    let mut next = first;
    for run in answers.chunk_by(|a, b| a == b) {
        let code = match run[0] {
            Answer::Allow => vec![allow()],
            Answer::Refuse => vec![refuse(EPERM)],
            Answer::Socket => one_of(allowed_calls::families(), has_wide_arguments),
            Answer::Personality => one_of(PERSONALITIES, has_wide_arguments),
        };
        next += run.len() as u32;
        program.push(jump_if(BPF_JGT, next - 1, code.len() as u8, 0));
        program.extend(code);
    }
    program
}

/// Allows a call if its first argument has one of these values. A jump passes at most 255 instructions, so they must be few.
fn one_of(values: impl IntoIterator<Item = u32>, is_wide: bool) -> Vec<sock_filter> {
    let mut code = Vec::new();
    if is_wide {
        code.extend([
            load(ARGUMENT_HIGH),
            jump_if(BPF_JEQ, 0, 1, 0),
            refuse(EPERM),
        ]);
    }
    code.push(load(ARGUMENT_LOW));
    for value in values {
        code.extend([jump_if(BPF_JEQ, value, 0, 1), allow()]);
    }
    code.push(refuse(EPERM));
    code
}

fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    }
}

fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_W | BPF_ABS, offset)
}

/// Skips `jt` instructions if the test holds, and otherwise `jf`.
fn jump_if(test: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter {
        jt,
        jf,
        ..statement(BPF_JMP | test, k)
    }
}

fn allow() -> sock_filter {
    statement(BPF_RET, libc::SECCOMP_RET_ALLOW)
}

fn refuse(errno: u32) -> sock_filter {
    statement(BPF_RET, libc::SECCOMP_RET_ERRNO | errno)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> Value {
        let capabilities = ["CAP_CHOWN".to_owned()];
        json!({
            "process": {"capabilities": {"bounding": capabilities}},
            "linux": {"seccomp": allowed_calls::filter(&amd64(&capabilities))},
        })
    }

    #[test]
    fn the_inner_filter_names_each_call_that_only_runc_may_make() {
        let split = inner(&spec()).unwrap();
        let rules = split["linux"]["seccomp"]["syscalls"].to_string();
        for name in OF_RUNC.split_whitespace() {
            assert!(rules.contains(&format!("\"{name}\"")), "{name}");
        }
    }

    #[test]
    fn hooks_and_other_profiles_keep_the_whole_filter() {
        assert!(outer(&spec()).is_none());
        assert!(outer(&inner(&spec()).unwrap()).is_some());
        let mut with_hook = spec();
        with_hook["hooks"] = json!({"createRuntime": [{"path": "/hook"}]});
        assert_eq!(inner(&with_hook), None);
        let mut own = spec();
        own["linux"]["seccomp"]["defaultErrnoRet"] = json!(ENOSYS);
        assert_eq!(inner(&own), None);
    }

    #[test]
    fn a_runc_with_an_old_or_unknown_libseccomp_keeps_the_whole_filter() {
        let version = |library| format!("runc version 1.1.5\nlibseccomp: {library}\n");
        assert_eq!(suits(&version("2.5.2")), cfg!(target_arch = "x86_64"));
        assert_eq!(suits(&version("2.10.0")), cfg!(target_arch = "x86_64"));
        assert!(!suits(&version("2.5.1")));
        assert!(!suits("runc version 1.1.5\n"));
    }
}
