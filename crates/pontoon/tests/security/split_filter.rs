//! The two seccomp filters of a container answer as the one that runc compiles from the whole profile.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::ptr::null_mut;

use lab::Host;
use libc::{c_void, sock_filter};

use crate::common::container::{pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

const X86_64: u32 = 0xc000_003e;
const I386: u32 = 0x4000_0003;
const AARCH64: u32 = 0xc000_00b7;
const X32: u32 = 0x4000_0000;

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const EPERM: u32 = libc::SECCOMP_RET_ERRNO | 1;
const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | 38;

/// Allowed calls of Linux 5.16 and later. runc refuses those that its libseccomp does not know.
const RECENT: [u32; 15] = [
    335, 449, 451, 452, 453, 454, 455, 456, 457, 458, 462, 463, 464, 465, 466,
];
/// The same for the calls that `CAP_SYS_ADMIN` and `CAP_SYS_NICE` allow.
const LSM: [u32; 3] = [459, 460, 461];
const HOME_NODE: u32 = 450;

/// Another name for runc, with which containers get the whole profile.
const WHOLE: &str = "--add-runtime=whole=runc";

type Filter = Vec<sock_filter>;

fn cannot_compare() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    if !status.contains("Seccomp:\t0") {
        lab::skip("a process with a seccomp filter cannot read those of others");
        return true;
    }
    skip_on_docker("Docker does not split its filter")
}

/// Reads a process's filters from the kernel, the newest first.
fn installed(pid: &str) -> Vec<Filter> {
    const GET_FILTER: u32 = 0x420c;
    let pid: i32 = pid.parse().unwrap();
    let mut filters = Vec::new();
    // SAFETY: The kernel writes only to a filter's buffer, which has the length that it has just named.
    unsafe {
        let ptrace =
            |request, index: usize, data: *mut c_void| libc::ptrace(request, pid, index, data);
        assert_eq!(ptrace(libc::PTRACE_SEIZE, 0, null_mut()), 0);
        assert_eq!(ptrace(libc::PTRACE_INTERRUPT, 0, null_mut()), 0);
        assert_eq!(libc::waitpid(pid, null_mut(), libc::__WALL), pid);
        while let length @ 1.. = ptrace(GET_FILTER, filters.len(), null_mut()) {
            let mut filter: Filter = vec![std::mem::zeroed(); length as usize];
            ptrace(GET_FILTER, filters.len(), filter.as_mut_ptr().cast());
            filters.push(filter);
        }
        assert_eq!(ptrace(libc::PTRACE_DETACH, 0, null_mut()), 0);
    }
    filters.reverse();
    filters
}

/// Runs one filter on a call. Returns its answer, and whether it has read an argument.
fn interpret(filter: &Filter, architecture: u32, number: u32, first: u64) -> (u32, bool) {
    let mut value = 0;
    let mut has_read = false;
    let mut at = 0;
    loop {
        let sock_filter { code, jt, jf, k } = filter[at];
        let branch = |holds: bool| usize::from(if holds { jt } else { jf });
        at += 1;
        match code {
            0x20 => {
                has_read |= k >= 16;
                value = match k {
                    0 => number,
                    4 => architecture,
                    16 => first as u32,
                    20 => (first >> 32) as u32,
                    _ => panic!("the filter reads the word at {k}"),
                };
            }
            0x54 => value &= k,
            0x05 => at += k as usize,
            0x15 => at += branch(value == k),
            0x25 => at += branch(value > k),
            0x35 => at += branch(value >= k),
            0x45 => at += branch(value & k != 0),
            0x06 => return (k, has_read),
            _ => panic!("unknown instruction {code:#x}"),
        }
    }
}

/// As in the kernel, the strictest action counts, and among equal ones the newest filter's.
fn answer(filters: &[Filter], architecture: u32, number: u32, first: u64) -> u32 {
    let answers = filters
        .iter()
        .map(|filter| interpret(filter, architecture, number, first).0);
    answers
        .min_by_key(|answer| (answer & libc::SECCOMP_RET_ACTION_FULL) as i32)
        .unwrap()
}

/// Compares all calls of all ABIs. `granted` are the recent calls that the container's capabilities allow.
fn differences(split: &[Filter], whole: &[Filter], granted: &[u32]) -> Vec<String> {
    let mut arguments = Vec::from_iter((0..64).chain((0..64).map(|bit| 1 << bit)));
    arguments.extend([
        0x2_0008,
        0x3d_0f00,
        0xffff_ffff,
        1 << 32 | 2,
        1 << 32 | 38,
        u64::MAX,
    ]);
    let numbers = (0..1100)
        .chain(X32 - 1..X32 + 1100)
        .chain([1 << 31, u32::MAX]);
    let mut all = Vec::new();
    for architecture in [X86_64, I386, AARCH64] {
        for number in numbers.clone() {
            let mut filters = split.iter().chain(whole);
            let has_condition = filters.any(|filter| interpret(filter, architecture, number, 0).1);
            let count = if has_condition { arguments.len() } else { 1 };
            for &first in &arguments[..count] {
                let found = answer(split, architecture, number, first);
                let expected = answer(whole, architecture, number, first);
                let call = if architecture == X86_64 {
                    number & !X32
                } else {
                    number
                };
                let is_recent =
                    (449..=466).contains(&call) || (call == 335 && architecture == X86_64);
                let is_allowed = RECENT.contains(&call) || granted.contains(&call);
                let of_profile = if is_allowed { ALLOW } else { EPERM };
                let is_unknown =
                    is_recent && [EPERM, ENOSYS].contains(&expected) && found == of_profile;
                if found != expected && !is_unknown {
                    all.push(format!(
                        "{architecture:x} {number:#x}({first:#x}): {found:#x}, not {expected:#x}"
                    ));
                }
            }
        }
    }
    all
}

/// Starts an exec that sleeps for `seconds`, and returns its pid.
fn exec(host: &Host, container: &str, options: &str, seconds: u32) -> String {
    host.ok(&format!(
        "docker exec -d {options} {container} sleep {seconds}"
    ));
    let find = || {
        host.ok(&format!(
            "docker top {container} | awk '$NF == {seconds} {{print $2}}'"
        ))
    };
    wait_until(20, "the exec sleeps", || !find().is_empty());
    find()
}

#[lab::test(full)]
fn containers_and_execs_get_the_answers_of_the_whole_profile() {
    compare_with_whole_profile("runc");
}

/// It makes other calls, and compiles its filter into a tree.
#[lab::test(full)]
fn a_current_runc_gets_the_answers_of_the_whole_profile() {
    let runc = lab::client("runc-1.4", "runc");
    if !runc.exists() {
        return lab::skip("runc 1.4 is missing: run scripts/setup full");
    }
    compare_with_whole_profile(&runc.to_string_lossy());
}

fn compare_with_whole_profile(runc: &str) {
    if cannot_compare() {
        return;
    }
    let flags = ["runc", "whole"].map(|name| format!("--add-runtime={name}={runc}"));
    let lab = TestLab::with_flags(&[1], &[&flags[0], &flags[1]]);
    let [host] = lab.hosts();
    let all = [&LSM[..], &[HOME_NODE]].concat();
    let cases: [(&str, &[u32]); 5] = [
        ("", &[]),
        (
            "--cap-drop ALL --user 1000 --security-opt no-new-privileges",
            &[],
        ),
        ("--cap-add SYS_ADMIN", &LSM),
        (
            "--cap-add SYS_PTRACE --cap-add BPF --cap-add SYS_NICE",
            &[HOME_NODE],
        ),
        ("--privileged --security-opt seccomp=builtin", &all),
    ];
    for (options, granted) in cases {
        run(&host, "whole", &format!("--runtime whole {options}"));
        run(&host, "split", &format!("--runtime runc {options}"));
        let whole = installed(&pid(&host, "whole"));
        assert_eq!(whole.len(), 1);
        let mut processes = vec![pid(&host, "split"), exec(&host, "split", "", 701)];
        host.restart_daemon().unwrap();
        processes.push(exec(&host, "split", "--privileged", 702));
        for (index, process) in processes.iter().enumerate() {
            let split = installed(process);
            assert_eq!(split.len(), 2, "{options}: process {index}");
            let differences = differences(&split, &whole, granted);
            assert!(
                differences.is_empty(),
                "{options}: process {index}: {differences:#?}"
            );
            assert!(!self::differences(&split[..1], &whole, granted).is_empty());
        }
        let rights = |name| {
            host.ok(&format!("docker exec {name} grep -E '^(NoNewPrivs|Spec|Sig[BI])' /proc/1/status /proc/self/status"))
        };
        assert_eq!(rights("split"), rights("whole"));
        host.ok("docker rm -f whole split");
    }
    // A user's annotation does not stand for a split filter.
    run(
        &host,
        "free",
        "--privileged --annotation org.pontoon.seccomp.split=true",
    );
    assert!(installed(&exec(&host, "free", "", 701)).is_empty());
    let daemon = host.daemon_pid().unwrap();
    assert_eq!(
        host.ok(&format!(
            "grep -sh '^Seccomp:' /proc/{daemon}/task/*/status | sort -u"
        )),
        "Seccomp:\t0"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_wrapper_in_the_place_of_runc_gets_the_whole_profile_and_every_call() {
    if cannot_compare() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let wrapper = dir.path().join("runc");
    let script = format!(
        "#!/bin/sh\necho \"$*\" $(grep ^Seccomp: /proc/$$/status) >>{}.log\nexec runc \"$@\"\n",
        wrapper.display()
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).unwrap();
    let lab = TestLab::with_flags(
        &[1],
        &[&format!("--add-runtime=runc={}", wrapper.display())],
    );
    let [host] = lab.hosts();
    run(&host, "wrapped", "--runtime runc");
    for process in [pid(&host, "wrapped"), exec(&host, "wrapped", "", 701)] {
        assert_eq!(installed(&process).len(), 1);
    }
    let calls = std::fs::read_to_string(wrapper.with_extension("log")).unwrap();
    for verb in [" create ", " start ", " exec "] {
        assert!(calls.contains(verb), "{calls}");
    }
    assert!(
        calls.lines().all(|call| call.ends_with("Seccomp: 0")),
        "{calls}"
    );
    lab.assert_clean();
}

/// From now on, this thread's processes cannot load a filter in the way of the daemon. runc has another way.
fn refuse_outer_filters() {
    let instruction = |code, jf, k| sock_filter { code, jt: 0, jf, k };
    let mut filter = [
        instruction(0x20, 0, 0),
        instruction(0x15, 3, libc::SYS_seccomp as u32),
        instruction(0x20, 0, 24),
        instruction(0x15, 1, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW as u32),
        instruction(0x06, 0, EPERM),
        instruction(0x06, 0, ALLOW),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: The kernel only reads the program, which outlives the call.
    let result = unsafe {
        libc::prctl(
            libc::PR_SET_SECCOMP,
            libc::SECCOMP_MODE_FILTER,
            &raw const program,
        )
    };
    assert_eq!(result, 0);
}

#[lab::test(full)]
fn without_the_outer_filter_a_start_gets_the_whole_profile_and_an_exec_fails() {
    if cannot_compare() {
        return;
    }
    let lab = TestLab::with_flags(&[1], &[WHOLE]);
    let [host] = lab.hosts();
    run(&host, "whole", "--runtime whole");
    run(&host, "before", "--runtime runc");
    std::thread::scope(|scope| {
        let (report, is_restarted) = std::sync::mpsc::channel();
        let (_end, has_ended) = std::sync::mpsc::channel::<()>();
        let host = &host;
        // A thread with a filter cannot read others' filters, and the daemon may end with the thread that has started it.
        scope.spawn(move || {
            refuse_outer_filters();
            host.restart_daemon().unwrap();
            report.send(()).unwrap();
            let _ = has_ended.recv();
        });
        is_restarted.recv().unwrap();
        run(host, "after", "--runtime runc");
        let whole = installed(&pid(host, "whole"));
        for process in [pid(host, "after"), exec(host, "after", "", 701)] {
            let newest = &installed(&process)[..1];
            assert_eq!(differences(newest, &whole, &[]), [""; 0]);
        }
        let refused = host.sh("docker exec before touch /ran");
        let text = refused.stdout + &refused.stderr;
        assert!(
            text.contains("load the container's seccomp filter"),
            "{text}"
        );
        assert_eq!(host.ok("docker diff before | grep -c /ran || true"), "0");
        host.ok("docker rm -f before");
        lab.assert_clean();
    });
}
