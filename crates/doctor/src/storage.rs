//! Checks the file systems that the daemon writes to, and its databases.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use disk::Problem;
use rustix::fs::{Access, access, statfs};

use crate::report::Report;

const OVERLAYFS: i128 = 0x794c_7630;
const NFS: i128 = 0x6969;
/// A disk that takes no write for this long is stalled.
const STALL: Duration = Duration::from_secs(10);

/// The room that a directory needs, and what to do without it.
struct Room {
    bytes: u64,
    inodes: u64,
    advice: &'static str,
}

const FOR_DATA: Room = Room {
    bytes: 1_000_000_000,
    inodes: 10_000,
    advice: "make room: docker system df shows what takes it",
};
const FOR_EXEC_ROOT: Room = Room {
    bytes: 1_000_000,
    inodes: 100,
    advice: "make room on that file system, or enlarge it",
};

const RESTORE: &str = "stop the daemon, and restore this file from a backup; copy the data root \
                       first, because the daemon removes what the file does not list";
/// Each database in the data root besides the engine's, and what to do if it is damaged.
const DATABASES: [(&str, &str); 4] = [
    ("network/networks.redb", RESTORE),
    (
        "network/live.redb",
        "reboot: at its first start after a reboot, the daemon replaces this file",
    ),
    (
        "swarm/worker/tasks.db",
        "stop the daemon, move this file away, and start it: a manager sends the tasks again",
    ),
    (
        "swarm/raft/store.redb",
        "if the other managers have a quorum, demote and remove this node there, and join again; \
      otherwise restore a backup of the swarm",
    ),
];

pub fn check(report: &mut Report, root: &Path, exec_root: Option<&Path>) {
    let shown = root.display();
    let found = root.ancestors().find_map(|path| statfs(path).ok());
    if found.is_some_and(|found| matches!(i128::from(found.f_type), OVERLAYFS | NFS)) {
        let text = format!("{shown} is on overlayfs or NFS, which cannot hold containers' layers");
        report.problem("disk", text, "choose a data root on ext4 or XFS");
    }
    mounts(report, &disk::resolve(root));
    let free = directory(report, root, &FOR_DATA);
    if let Some(exec_root) = exec_root {
        directory(report, exec_root, &FOR_EXEC_ROOT);
    }
    if let Some(free) = free {
        report.otherwise_ok("disk", free);
    }
    // redb panics on some damaged pages. That becomes a finding, and needs no second message.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    databases(report, root);
    std::panic::set_hook(hook);
}

fn mounts(report: &mut Report, root: &Path) {
    let missing = subprocess::systemctl::missing_mounts()
        .map(Some)
        .map_err(Into::into);
    for mount in report
        .known("disk", "the mounts of systemd", missing)
        .unwrap_or_default()
    {
        let path = mount.path.display();
        let advice = "mount it, or give it the option noauto in /etc/fstab";
        if root.starts_with(&mount.path) || mount.path.starts_with(root) {
            report.problem(
                "disk",
                format!("{path} is not mounted, and the daemon needs it"),
                advice,
            );
        } else {
            let text =
                format!("{path} is not mounted, so a container that binds it lacks its data");
            report.warning("disk", text, advice);
        }
    }
}

/// Sets a directory's access time. Another process does so, because nothing can end one that waits for a frozen disk.
fn try_write(dir: &Path) -> Result<(), String> {
    access(dir, Access::WRITE_OK).map_err(|error| error.to_string())?;
    let mut touch = Command::new("touch");
    touch
        .arg("-ca")
        .arg(dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let Ok(mut child) = touch.spawn() else {
        return Ok(());
    };
    let begin = Instant::now();
    while begin.elapsed() < STALL {
        match child.try_wait() {
            Ok(None) => std::thread::sleep(Duration::from_millis(5)),
            Ok(Some(status)) if !status.success() => {
                return Err("its file system refuses changes".into());
            }
            _ => return Ok(()),
        }
    }
    Err("its disk is stalled".into())
}

/// Checks a directory, or the one in which it would be created. Returns a text on its free space.
fn directory(report: &mut Report, dir: &Path, needed: &Room) -> Option<String> {
    let shown = dir.display();
    let nearest = dir
        .ancestors()
        .find(|path| path.symlink_metadata().is_ok())?;
    if let Err(error) = try_write(nearest) {
        let advice =
            "mount its disk for writing; if dmesg shows errors of the disk, run fsck first";
        report.problem("disk", format!("cannot write to {shown}: {error}"), advice);
        return None;
    }
    let found = statfs(nearest).ok()?;
    let block = found.f_bsize.try_into().unwrap_or(0);
    let free = found.f_bavail.saturating_mul(block);
    let text = format!("{shown} has {} MB free", free / 1_000_000);
    // A file system without a limit reports a total of zero.
    if found.f_blocks > 0 && free < needed.bytes {
        report.problem("disk", &text, needed.advice);
    }
    if found.f_files > 0 && found.f_ffree < needed.inodes {
        let text = format!("{text}, but only {} inodes", found.f_ffree);
        report.problem(
            "disk",
            text,
            "remove files: du --inodes -x shows where they are",
        );
    }
    Some(text)
}

fn databases(report: &mut Report, root: &Path) {
    let engine = engine::offline::database(root);
    // Docker's data root has a tasks.db in another format.
    if !engine.exists() {
        return;
    }
    let mut verdicts = Vec::new();
    let others = DATABASES.map(|(name, advice)| (root.join(name), advice));
    for (file, advice) in [(engine, RESTORE)].into_iter().chain(others) {
        if !file.exists() {
            continue;
        }
        let shown = file.display();
        let name = file.trim_prefix(root).display();
        match disk::inspect(&file) {
            Ok(true) => verdicts.push(format!("{name} is intact")),
            Ok(false) => verdicts.push(format!("{name} is too large or too busy to check")),
            Err(Problem::Damaged(why)) => {
                report.problem("databases", format!("{shown} is damaged: {why}"), advice);
            }
            Err(why) => report.problem("databases", format!("cannot read {shown}: {why}"), advice),
        }
    }
    report.otherwise_ok("databases", verdicts.join(", "));
}
