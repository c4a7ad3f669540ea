//! Runs `pontoon migrate`, and kills it or fills a disk at one of its steps.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use lab::Output;
use rustix::process::{Pid, Signal, kill_process};

use super::note;
use crate::common::Shell as _;
use crate::common::random::Random;
use crate::server::{PATIENCE, Server};

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Kill,
    /// Fills the disks of these folders until the command has ended.
    FullDisk(Vec<String>),
}

#[derive(Debug)]
pub struct Fault {
    pub kind: Kind,
    /// The number of the progress line after which it strikes, from 1.
    step: usize,
    delay: Duration,
}

impl Fault {
    pub fn choose(random: &mut Random, steps: usize, disks: &[String]) -> Option<Self> {
        let kind = match random.below(8) {
            0 => return None,
            1 => Kind::FullDisk(vec![random.pick(disks)]),
            2 | 3 => Kind::FullDisk(disks.to_vec()),
            _ => Kind::Kill,
        };
        // Some steps take a millisecond, and others a second.
        let longest = random.pick(&[1_000, 10_000, 200_000]);
        Some(Self {
            kind,
            step: 1 + random.below(steps),
            delay: Duration::from_micros(random.below(longest) as u64),
        })
    }

    fn strike(&self, server: &Server, command: &mut Child) {
        std::thread::sleep(self.delay);
        let Kind::FullDisk(disks) = &self.kind else {
            return command.kill().unwrap();
        };
        // Filling takes longer than most steps.
        kill_process(Pid::from_child(command), Signal::STOP).unwrap();
        for disk in disks {
            let filled = server.sh(&format!(
                "cd {disk} && sync -f . && {{ fallocate -l 1G filler; LC_ALL=C head -c 1G /dev/zero; }} >filler.rest"
            ));
            assert!(filled.stderr.contains("No space left"), "{filled:?}");
        }
        kill_process(Pid::from_child(command), Signal::CONT).unwrap();
    }
}

/// Returns the command's output, and whether the fault struck before its end.
pub fn migrate(server: &Server, flags: &str, fault: Option<&Fault>) -> (Output, bool) {
    note(
        server,
        &format!("pontoon migrate {flags}, fault: {fault:?}"),
    );
    let plan = server.host.dir().join("plan.json");
    let mut command = server.command("pontoon");
    command
        .args(["migrate", "--format", "json"])
        .args(flags.split_whitespace())
        .stdout(File::create(&plan).unwrap())
        .stderr(Stdio::piped());
    let mut command = command.spawn().unwrap();
    let progress = BufReader::new(command.stderr.take().unwrap());
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || progress.lines().try_for_each(|line| sender.send(line)));

    let end = Instant::now() + PATIENCE;
    let mut lines = Vec::new();
    let mut has_struck = false;
    loop {
        let line = match receiver.recv_timeout(end.saturating_duration_since(Instant::now())) {
            Ok(line) => line.unwrap(),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => panic!("migrate {flags} hangs after {lines:#?}"),
        };
        note(server, &format!("  {line}"));
        lines.push(line);
        if let Some(fault) = fault
            && fault.step == lines.len()
        {
            has_struck = command.try_wait().unwrap().is_none();
            if has_struck {
                fault.strike(server, &mut command);
                note(server, "the fault has struck");
            }
        }
    }
    let output = Output {
        status: command.wait().unwrap().code().unwrap_or(-1),
        stdout: fs::read_to_string(plan).unwrap(),
        stderr: lines.join("\n"),
    };
    note(
        server,
        &format!("exit status {}: {}", output.status, output.stdout),
    );
    match fault.map(|fault| &fault.kind) {
        Some(Kind::FullDisk(disks)) => {
            for disk in disks {
                server.ok(&format!(
                    "rm -f {disk}/filler {disk}/filler.rest && sync -f {disk}"
                ));
            }
        }
        Some(Kind::Kill) => has_struck &= output.status == -1,
        None => {}
    }
    (output, has_struck)
}
