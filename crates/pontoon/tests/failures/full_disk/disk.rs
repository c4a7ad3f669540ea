//! A small ext4 file system for a host's data root, and the ways in which it refuses writes.

use std::time::{Duration, Instant};

use lab::{Host, Output};

use crate::common::{Shell as _, TestLab, pause};

pub const NOT_DOCKER: &str = "the tests know Pontoon's files";

const DATABASES: &str = "$(ls $D/*.redb $D/network/*.redb $D/swarm/*/*db)";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    NoSpace,
    NoInodes,
    ReadOnly,
}

pub struct Disk(Host);

impl Disk {
    pub fn new(host: &Host) -> Self {
        let disk = Self(host.clone());
        disk.ok(
            "truncate -s 96m $D.img; mkfs.ext4 -q -b 4096 -N 2000 -m 0 $D.img
            mkdir $D; mount -o loop $D.img $D; mount --make-private $D",
        );
        disk
    }

    /// Runs shell commands up to the first that fails. `$D` is the data root.
    pub fn sh(&self, line: &str) -> Output {
        self.0.sh(&self.script(line))
    }

    pub fn ok(&self, line: &str) -> String {
        self.0.ok(&self.script(line))
    }

    fn script(&self, line: &str) -> String {
        format!("set -e; D={}/data; {line}", self.0.dir().display())
    }

    /// Repeats the commands until they succeed.
    pub fn eventually(&self, what: &str, line: &str) {
        let start = Instant::now();
        let mut asked = start;
        loop {
            let output = self.sh(line);
            if output.status == 0 {
                return;
            }
            assert!(
                start.elapsed() < Duration::from_secs(70),
                "{what}: {line}\n{}{}",
                output.stdout,
                output.stderr
            );
            pause(start, &mut asked);
        }
    }

    /// Another call takes the room that was freed since the last one.
    pub fn begin(&self, fault: Fault) {
        match fault {
            // Blocks that were freed are available only after a sync.
            Fault::NoSpace => self.ok("mkdir -p $D/ballast
                for i in 1 2; do sync -f $D; ! fallocate -l 1g $D/ballast/big; done"),
            Fault::NoInodes => self.ok("mkdir -p $D/ballast; cd $D/ballast; ! touch $(seq 2000)"),
            // The kernel refuses to remount a file system with files that are open for writing.
            // So a read-only mount covers it, and the open databases become immutable.
            Fault::ReadOnly => self.ok(&format!(
                "if test -w $D; then chattr +i $D/lost+found {DATABASES}; mount -o bind,ro $D $D; fi"
            )),
        };
    }

    pub fn end(&self, fault: Fault) {
        if fault == Fault::ReadOnly {
            // The databases come first: a start that finds them immutable is not repeated.
            self.ok(&format!(
                "unshare -m sh -c 'umount -l $0; chattr -i $@' $D $D/lost+found {DATABASES}; umount -l $D"
            ));
        } else {
            self.ok("rm -r $D/ballast; sync -f $D");
        }
    }
}

/// Ends a test. The daemons may have logged the disk's errors, but no others.
pub fn assert_clean(lab: TestLab) {
    lab.assert_clean_except(|line| {
        ::disk::is_unwritable(&line)
            || line.contains("Operation not permitted")
            || line.contains("Previous I/O error")
    });
}
