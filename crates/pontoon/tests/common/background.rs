//! Programs that run while a test goes on.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use lab::Host;

use super::Shell as _;

/// A shell command on a host; killed when the value is dropped.
pub struct Background {
    child: Child,
    output: PathBuf,
}

impl Background {
    pub fn start(host: &Host, line: &str) -> Self {
        Self::start_for(300, host, line)
    }

    /// For a command that may run longer than any ordinary test.
    pub fn start_for(seconds: u32, host: &Host, line: &str) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let output = host.dir().join(format!("background-{number}"));
        // A host that never had a daemon has no directory yet.
        std::fs::create_dir_all(host.dir()).unwrap();
        let file = File::create(&output).unwrap();
        let child = host
            .command("timeout")
            .args([
                "-s",
                "KILL",
                &seconds.to_string(),
                "sh",
                "-c",
                &format!("exec {line}"),
            ])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Self { child, output }
    }

    /// What the command has printed so far, on standard output and standard error.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }

    /// Number of lines printed so far.
    pub fn lines(&self) -> usize {
        self.output().lines().count()
    }

    /// The process that everything else of the command descends from.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit code, once the command has ended.
    pub fn status(&mut self) -> Option<i32> {
        self.child
            .try_wait()
            .unwrap()
            .map(|status| status.code().unwrap_or(-1))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The number of a process that has ended may be another's by now.
        if self.status().is_some() {
            return;
        }
        // `timeout` leads a process group, which has everything that it started.
        let group = self.child.id().to_string();
        let succeeds = |line: &[&str]| {
            let output = Command::new(line[0]).args(&line[1..]).output();
            output.is_ok_and(|output| output.status.success())
        };
        succeeds(&["kill", "-KILL", "--", &format!("-{group}")]);
        let _ = self.child.wait();
        // Ports and files stay in use until the last thread has ended.
        for _ in 0..200 {
            if !succeeds(&[
                "pgrep",
                "--lightweight",
                "--runstates=D,R,S",
                "--pgroup",
                &group,
            ]) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

/// Sends ten pings a second from a container's network namespace, without help from the daemon.
pub struct PingMonitor(Background);

impl PingMonitor {
    pub fn start(host: &Host, container: &str, address: &str) -> Self {
        let pid = crate::common::container::pid(host, container);
        Self::in_netns(host, &format!("/proc/{pid}/ns/net"), address)
    }

    pub fn in_netns(host: &Host, netns: &str, address: &str) -> Self {
        Self::every(0.1, host, netns, address)
    }

    pub fn every(seconds: f32, host: &Host, netns: &str, address: &str) -> Self {
        let line = format!("nsenter --net={netns} ping -D -O -i {seconds} -W 1 {address}");
        Self(Background::start(host, &line))
    }

    /// Number of pings answered so far.
    pub fn answers(&self) -> usize {
        self.0.output().matches("bytes from").count()
    }

    /// Waits for another answer, then returns the output lines of all unanswered pings before the last answered one.
    pub fn lost(self) -> Vec<String> {
        let before = self.answers();
        crate::common::wait_until(10, "another ping is answered", || self.answers() > before);
        let output = self.0.output();
        let sequence = |line: &str| -> Option<usize> {
            let number = line.split("icmp_seq=").nth(1)?.split(' ').next()?;
            number.parse().ok()
        };
        let answered: BTreeSet<usize> = output
            .lines()
            .filter(|line| line.contains("bytes from"))
            .filter_map(sequence)
            .collect();
        let last = answered.last().copied().unwrap_or(0);
        let silent = output.lines().filter(|line| line.contains("no answer yet"));
        let lost = silent
            .filter(|line| sequence(line).is_some_and(|n| n < last && !answered.contains(&n)));
        lost.map(str::to_string).collect()
    }
}

/// Returns the output of a `tcpdump -n` between two hosts, once it has printed all packets so far.
pub fn whole_capture(capture: &Background, from: &Host, to: &Host) -> String {
    let markers = || capture.output().matches(".9999: ").count();
    let before = markers();
    // The marker is repeated, because a busy tcpdump may drop it.
    crate::common::wait_until(20, "tcpdump prints a later packet", || {
        from.ok(&format!("bash -c 'echo last >/dev/udp/{}/9999'", to.addr));
        markers() > before
    });
    capture.output()
}
