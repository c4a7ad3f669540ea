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
}

/// A shortage lasts until this is dropped.
pub struct Ongoing(Host, String);

impl Shortage {
    pub fn begin(self, host: &Host) -> Ongoing {
        let (begin, end) = match self {
            Self::FullDisk => (
                "for i in 1 2; do sync -f $DATA; fallocate -l 1g $DATA/ballast; done; true",
                "rm $DATA/ballast; sync -f $DATA",
            ),
            Self::StalledDisk => ("fsfreeze -f $DATA", "fsfreeze -u $DATA"),
            // The kernel refuses to remount a file system with files that are open for writing.
            Self::ReadOnlyDisk => ("mount -o bind,ro $DATA $DATA", "umount --lazy $DATA"),
            Self::CoveredDisk => ("mount -t tmpfs other $DATA", "umount $DATA"),
            Self::FullRun => ("! cat /dev/zero >$RUN/ballast", "rm $RUN/ballast"),
            Self::NoPids => return limit_pids(host),
        };
        host.ok(&with_roots(host, begin));
        Ongoing(host.clone(), with_roots(host, end))
    }
}

fn limit_pids(host: &Host) -> Ongoing {
    let pid = host.daemon_pid().unwrap();
    let (root, controller) = if std::fs::exists("/sys/fs/cgroup/pids").unwrap() {
        ("/sys/fs/cgroup/pids", "pids")
    } else {
        ("/sys/fs/cgroup", "")
    };
    let former = host.ok(&format!(
        "sed -n 's/^[0-9]*:{controller}://p' /proc/{pid}/cgroup"
    ));
    let group = format!("{root}{}-daemon", host.cgroup());
    host.ok(&format!(
        "mkdir -p {group} && echo {pid} >{group}/cgroup.procs && echo 1 >{group}/pids.max"
    ));
    let end = format!(
        "for pid in $(cat {group}/cgroup.procs); do echo $pid >{root}{former}/cgroup.procs; done; rmdir {group}"
    );
    Ongoing(host.clone(), end)
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        let output = self.0.sh(&self.1);
        assert!(output.status == 0 || std::thread::panicking(), "{output:?}");
    }
}
