//! The built-in seccomp profile: an allow-list with the effect of Docker 29's default profile.
//!
//! Every other call fails with `EPERM`. runc answers calls that are newer than all listed ones
//! with `ENOSYS`, so that C libraries fall back to older calls. Runtimes skip the names that an
//! architecture or their libseccomp does not have.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::profile::Machine;

/// Calls that every container may make.
const ALWAYS: &[&str] = &[
    // Processes and threads
    "execve execveat exit exit_group fork vfork wait4 waitid waitpid getpid getppid gettid getpgid
     getpgrp getsid setpgid setsid pidfd_open process_mrelease prctl set_tid_address rseq
     get_thread_area set_thread_area get_robust_list set_robust_list restart_syscall uretprobe",
    // Debugging. The kernel checks whose process it is.
    "ptrace process_vm_readv process_vm_writev",
    // Giving up rights
    "capget capset seccomp landlock_add_rule landlock_create_ruleset landlock_restrict_self",
    // Users and groups
    "getuid geteuid getresuid setuid setreuid setresuid setfsuid
     getgid getegid getresgid setgid setregid setresgid setfsgid getgroups setgroups
     getuid32 geteuid32 getresuid32 setuid32 setreuid32 setresuid32 setfsuid32
     getgid32 getegid32 getresgid32 setgid32 setregid32 setresgid32 setfsgid32 getgroups32 setgroups32",
    // Scheduling and limits
    "sched_yield sched_getaffinity sched_setaffinity sched_getattr sched_setattr sched_getparam
     sched_setparam sched_getscheduler sched_setscheduler sched_get_priority_max
     sched_get_priority_min sched_rr_get_interval sched_rr_get_interval_time64 getpriority
     setpriority ioprio_get ioprio_set getrlimit ugetrlimit setrlimit prlimit64 getrusage times",
    // Signals
    "kill tkill tgkill pidfd_send_signal pause sigaltstack signalfd signalfd4 sigprocmask sigreturn
     rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_tgsigqueueinfo rt_sigreturn
     rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64",
    // Memory
    "brk mmap mmap2 munmap mremap mprotect mseal msync madvise mincore mlock mlock2 mlockall munlock
     munlockall remap_file_pages map_shadow_stack membarrier memfd_create memfd_secret pkey_alloc
     pkey_free pkey_mprotect",
    // Descriptors
    "open openat openat2 creat close close_range dup dup2 dup3 fcntl fcntl64 flock ioctl pipe pipe2",
    // Reading and writing
    "read readv pread64 preadv preadv2 write writev pwrite64 pwritev pwritev2 lseek _llseek sendfile
     sendfile64 splice vmsplice tee copy_file_range truncate truncate64 ftruncate ftruncate64
     fallocate readahead fadvise64 fadvise64_64 cachestat sync syncfs fsync fdatasync sync_file_range
     io_setup io_destroy io_submit io_cancel io_getevents io_pgetevents io_pgetevents_time64",
    // Names and directories
    "getcwd chdir fchdir getdents getdents64 mkdir mkdirat rmdir mknod mknodat link linkat symlink
     symlinkat readlink readlinkat unlink unlinkat rename renameat renameat2 name_to_handle_at",
    // Attributes of files and file systems
    "stat stat64 lstat lstat64 fstat fstat64 fstatat64 newfstatat statx statfs statfs64 fstatfs
     fstatfs64 statmount listmount access faccessat faccessat2 umask chmod fchmod fchmodat fchmodat2
     chown lchown fchown fchownat chown32 lchown32 fchown32 utime utimes futimesat utimensat
     utimensat_time64",
    // Extended attributes
    "getxattr lgetxattr fgetxattr getxattrat setxattr lsetxattr fsetxattr setxattrat listxattr
     llistxattr flistxattr listxattrat removexattr lremovexattr fremovexattr removexattrat",
    // Waiting for events
    "select _newselect pselect6 pselect6_time64 poll ppoll ppoll_time64 epoll_create epoll_create1
     epoll_ctl epoll_ctl_old epoll_wait epoll_wait_old epoll_pwait epoll_pwait2 eventfd eventfd2
     inotify_init inotify_init1 inotify_add_watch inotify_rm_watch fanotify_mark
     futex futex_time64 futex_wait futex_waitv futex_wake futex_requeue",
    // Sockets. `socket` itself depends on the address family.
    "socketpair socketcall bind listen accept accept4 connect shutdown getsockname getpeername
     getsockopt setsockopt send sendto sendmsg sendmmsg recv recvfrom recvmsg recvmmsg recvmmsg_time64",
    // System V and POSIX IPC
    "ipc msgget msgctl msgsnd msgrcv semget semctl semop semtimedop semtimedop_time64 shmget shmctl
     shmat shmdt mq_open mq_unlink mq_notify mq_getsetattr mq_timedsend mq_timedsend_time64
     mq_timedreceive mq_timedreceive_time64",
    // Clocks. Without `CAP_SYS_TIME`, the kernel lets the `adj` calls only read.
    "time gettimeofday clock_gettime clock_gettime64 clock_getres clock_getres_time64 adjtimex
     clock_adjtime clock_adjtime64 nanosleep clock_nanosleep clock_nanosleep_time64",
    // Timers
    "alarm getitimer setitimer timer_create timer_delete timer_getoverrun timer_gettime
     timer_gettime64 timer_settime timer_settime64 timerfd_create timerfd_gettime timerfd_gettime64
     timerfd_settime timerfd_settime64",
    // Facts about the machine
    "uname sysinfo getcpu getrandom riscv_hwprobe",
];

/// Calls that a capability allows.
const BY_CAPABILITY: &[(&str, &str)] = &[
    ("CAP_BPF", "bpf"),
    ("CAP_DAC_READ_SEARCH", "open_by_handle_at"),
    ("CAP_PERFMON", "perf_event_open"),
    ("CAP_SYSLOG", "syslog"),
    (
        "CAP_SYS_ADMIN",
        "clone clone3 unshare setns sethostname setdomainname mount umount umount2 mount_setattr
         move_mount open_tree fsopen fsconfig fsmount fspick quotactl quotactl_fd fanotify_init bpf
         perf_event_open lookup_dcookie syslog lsm_get_self_attr lsm_set_self_attr lsm_list_modules",
    ),
    ("CAP_SYS_BOOT", "reboot"),
    ("CAP_SYS_CHROOT", "chroot"),
    ("CAP_SYS_MODULE", "init_module finit_module delete_module"),
    ("CAP_SYS_NICE", "mbind get_mempolicy set_mempolicy set_mempolicy_home_node"),
    ("CAP_SYS_PACCT", "acct"),
    ("CAP_SYS_PTRACE", "kcmp pidfd_getfd process_madvise"),
    ("CAP_SYS_RAWIO", "iopl ioperm"),
    ("CAP_SYS_TIME", "stime settimeofday clock_settime clock_settime64"),
    ("CAP_SYS_TTY_CONFIG", "vhangup"),
];

/// Calls that no container may make.
const NEVER: &str = "add_key keyctl request_key io_uring_setup io_uring_enter io_uring_register kexec_load
    kexec_file_load migrate_pages move_pages pivot_root swapon swapoff sysfs userfaultfd uselib ustat";

/// The newest address family, `AF_MCTP`.
const LAST_FAMILY: u32 = 45;
/// Obsolete protocols from `AF_AX25` to `AF_CAIF`, the kernel's ciphers (`AF_ALG`), and the way to the hypervisor (`AF_VSOCK`).
const REFUSED_FAMILIES: [u32; 14] = [3, 4, 5, 6, 11, 12, 19, 20, 23, 25, 34, 37, 38, 40];
/// Linux, its 32-bit form, both with `UNAME26`, and the query. None switches off address space
/// randomization.
pub(super) const PERSONALITIES: [u32; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The `CLONE_NEW*` flags of `clone`.
const NAMESPACE_FLAGS: u32 = 0x7e02_0000;
pub(super) const EPERM: u32 = 1;
pub(super) const ENOSYS: u32 = 38;

/// The calls that a container may make with any arguments.
pub(super) fn allowed(machine: &Machine<'_>) -> BTreeSet<&'static str> {
    let (_, own_calls) = architecture(machine.architecture);
    let granted = BY_CAPABILITY.iter().filter(|(name, _)| machine.has(name));
    let groups = ALWAYS.iter().chain(granted.map(|(_, calls)| calls));
    groups
        .chain([&own_calls])
        .flat_map(|calls| calls.split_whitespace())
        .collect()
}

/// The address families of `socket`. They form no range: a filter compares 64 bits, of which the kernel reads only 32.
pub(super) fn families() -> impl Iterator<Item = u32> {
    (0..=LAST_FAMILY).filter(|family| !REFUSED_FAMILIES.contains(family))
}

/// The filter in the OCI runtime's format.
pub(super) fn filter(machine: &Machine<'_>) -> Value {
    let mut rules = vec![json!({"names": allowed(machine), "action": "SCMP_ACT_ALLOW"})];
    rules.extend(families().map(|family| allow_if("socket", 0, "SCMP_CMP_EQ", family)));
    rules.extend(PERSONALITIES.map(|value| allow_if("personality", 0, "SCMP_CMP_EQ", value)));
    if !machine.has("CAP_SYS_ADMIN") {
        let flags = clone_flags(machine);
        // The masked flags must be 0.
        rules.push(allow_if(
            "clone",
            flags,
            "SCMP_CMP_MASKED_EQ",
            NAMESPACE_FLAGS,
        ));
        rules.push(hide_clone3());
    }
    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": EPERM,
        "architectures": architecture(machine.architecture).0,
        "syscalls": rules,
    })
}

/// The same filter for crun, which gives new calls the default answer. So that is `ENOSYS`, and the known calls get a rule.
pub(super) fn filter_for_crun(machine: &Machine<'_>) -> Value {
    let mut filter = filter(machine);
    let mut rules = filter["syscalls"].as_array().cloned().unwrap_or_default();
    rules.extend(refusals(machine));
    for family in REFUSED_FAMILIES {
        let is_family = json!([{"index": 0, "op": "SCMP_CMP_EQ", "value": family}]);
        rules.push(refuse(&["socket"], is_family));
    }
    filter["syscalls"] = rules.into();
    filter["defaultErrnoRet"] = ENOSYS.into();
    filter
}

/// The inner half of a [split filter](super::split_filter): it allows all but the known calls that the profile refuses.
///
/// It has no rule for `socket`, because libseccomp would apply that to all sockets of 32-bit x86 programs.
pub(super) fn deny_list(machine: &Machine<'_>) -> Value {
    let mut rules = refusals(machine);
    if !machine.has("CAP_SYS_ADMIN") {
        rules.push(hide_clone3());
    }
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": architecture(machine.architecture).0,
        "syscalls": rules,
    })
}

/// Rules against the known calls that a container may not make, and against `clone` with a new namespace.
fn refusals(machine: &Machine<'_>) -> Vec<Value> {
    let allowed = allowed(machine);
    let known = BY_CAPABILITY.iter().map(|(_, calls)| *calls).chain([NEVER]);
    let names: BTreeSet<_> = known
        .flat_map(str::split_whitespace)
        .filter(|name| !allowed.contains(name) && !["clone", "clone3"].contains(name))
        .collect();
    let mut rules = vec![refuse(&Vec::from_iter(names), json!([]))];
    if !machine.has("CAP_SYS_ADMIN") {
        let index = clone_flags(machine);
        let bits = (0..32).map(|bit| 1u32 << bit);
        for flag in bits.filter(|flag| NAMESPACE_FLAGS & flag != 0) {
            let has_flag = json!([{"index": index, "op": "SCMP_CMP_MASKED_EQ", "value": flag, "valueTwo": flag}]);
            rules.push(refuse(&["clone"], has_flag));
        }
    }
    rules
}

/// The argument of `clone` that has its flags.
fn clone_flags(machine: &Machine<'_>) -> u8 {
    u8::from(machine.architecture == "s390x")
}

/// Filters cannot read the flags of `clone3`, which are in memory. With `ENOSYS`, programs fall back to `clone`.
fn hide_clone3() -> Value {
    json!({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS})
}

fn refuse(names: &[&str], args: Value) -> Value {
    json!({"names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM, "args": args})
}

fn allow_if(call: &str, argument: u8, op: &str, value: u32) -> Value {
    json!({"names": [call], "action": "SCMP_ACT_ALLOW",
           "args": [{"index": argument, "op": op, "value": value}]})
}

/// The instruction sets that a machine runs, and the calls that only it has.
fn architecture(name: &str) -> (&'static [&'static str], &'static str) {
    match name {
        "x86_64" => (
            &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
            "arch_prctl modify_ldt",
        ),
        "x86" => (&[], "modify_ldt"),
        "aarch64" => (&["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"], ARM),
        "arm" => (&[], ARM),
        "powerpc64" => (&[], "swapcontext sync_file_range2"),
        "riscv64" => (&[], "riscv_flush_icache"),
        "s390x" => (
            &["SCMP_ARCH_S390X", "SCMP_ARCH_S390"],
            "s390_pci_mmio_read s390_pci_mmio_write s390_runtime_instr",
        ),
        _ => (&[], ""),
    }
}

const ARM: &str =
    "set_tls cacheflush breakpoint arm_fadvise64_64 arm_sync_file_range sync_file_range2";
