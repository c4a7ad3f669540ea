//! Hosts with a disk and a `/run` of their own, and the shortages that they can have.

use lab::Host;

use super::{Shell as _, TestLab, share_busybox, start_pontoon};

/// Starts hosts whose disks lose in a power cut what was not synced. They trust the lab's registries.
pub fn small_servers(count: usize) -> TestLab {
    let lab = TestLab::without_daemons(&[count]);
    for host in lab.all_hosts() {
        host.add_disk().unwrap();
        host.add_run().unwrap();
        start_pontoon(&host, &["--insecure-registry", "198.18.0.0/15"]);
    }
    share_busybox(&lab.all_hosts());
    lab
}

/// Defines `$DATA` and `$RUN`, the host's data root and exec root, for a line of shell.
pub fn with_roots(host: &Host, line: &str) -> String {
    let dir = host.dir();
    format!("DATA={0}/data RUN={0}/exec; {line}", dir.display())
}

pub fn cut_power(host: &Host) {
    host.power_off().unwrap();
    host.start_daemon().unwrap();
}

#[derive(Clone, Copy, Debug)]
pub enum Shortage {
    FullDisk,
    StalledDisk,
    ReadOnlyDisk,
    /// Another file system covers the data root.
    CoveredDisk,
    FullRun,
    /// The daemon can start no thread and no process.
    NoPids,
    /// The daemon can open no file and no socket.
    NoDescriptors,
    /// The daemon's system calls get no memory. It needs [`can_limit_memory`].
    NoMemory,
}

/// A shortage lasts until this is dropped.
pub struct Ongoing(Host, String);

impl Shortage {
    pub fn begin(self, host: &Host) -> Ongoing {
        let (begin, end) = match self {
            Self::FullDisk => (
                "for i in 1 2; do sync -f $DATA; fallocate -l 4g $DATA/ballast; done; true",
                "rm $DATA/ballast; sync -f $DATA",
            ),
            Self::StalledDisk => ("fsfreeze -f $DATA", "fsfreeze -u $DATA"),
            // The kernel refuses to remount a file system with files that are open for writing.
            Self::ReadOnlyDisk => ("mount -o bind,ro $DATA $DATA", "umount --lazy $DATA"),
            Self::CoveredDisk => ("mount -t tmpfs other $DATA", "umount $DATA"),
            Self::FullRun => ("! cat /dev/zero >$RUN/ballast", "rm $RUN/ballast"),
            Self::NoPids => return limit(host, "pids", "echo 1 >pids.max", "true"),
            Self::NoDescriptors => return limit_descriptors(host),
            Self::NoMemory => {
                let begin = "echo 1 >memory.oom_control && echo 4096 >memory.limit_in_bytes";
                return limit(host, "memory", begin, "echo -1 >memory.limit_in_bytes");
            }
        };
        host.ok(&with_roots(host, begin));
        Ongoing(host.clone(), with_roots(host, end))
    }
}

/// Only cgroup v1 can withhold memory without killing a process.
pub fn can_limit_memory() -> bool {
    std::fs::exists("/sys/fs/cgroup/memory").unwrap()
}

/// Moves the daemon to a cgroup of its own, in whose folder `begin` and `end` run.
fn limit(host: &Host, controller: &str, begin: &str, end: &str) -> Ongoing {
    let pid = host.daemon_pid().unwrap();
    let own = format!("/sys/fs/cgroup/{controller}");
    let (root, controller) = if std::fs::exists(&own).unwrap() {
        (own.as_str(), controller)
    } else {
        ("/sys/fs/cgroup", "")
    };
    let former = host.ok(&format!(
        "sed -n 's/^[0-9]*:{controller}://p' /proc/{pid}/cgroup"
    ));
    let group = format!("{root}{}-daemon", host.cgroup());
    host.ok(&format!(
        "mkdir -p {group} && cd {group} && {begin} && echo {pid} >cgroup.procs"
    ));
    // The daemon may start processes while it is moved back.
    let end = format!(
        "cd {group}; {end}; for try in $(seq 50); do for pid in $(cat cgroup.procs); do echo $pid >{root}{former}/cgroup.procs; done; \
         rmdir {group} && break; sleep 0.1; done; test ! -e {group}"
    );
    Ongoing(host.clone(), end)
}

fn limit_descriptors(host: &Host) -> Ongoing {
    let prlimit = format!("prlimit --pid {} --nofile", host.daemon_pid().unwrap());
    let former = host.ok(&format!("{prlimit} --noheadings --raw -o SOFT"));
    host.ok(&format!("{prlimit}=3:"));
    Ongoing(host.clone(), format!("{prlimit}={former}:"))
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        let output = self.0.sh(&self.1);
        assert!(output.status == 0 || std::thread::panicking(), "{output:?}");
    }
}
