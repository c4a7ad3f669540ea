//! Prints where a test and its daemons stand while the test or one of its commands hangs.

use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::cleanup::Scope;
use crate::host::Host;
use crate::state::{self, State};
use crate::{process, run};

/// Prints a report to the standard error after each period, until it is dropped.
pub struct Watchdog {
    _stop: mpsc::Sender<()>,
}

impl Watchdog {
    pub fn start(subject: &str, period: Duration) -> Self {
        let (stop, stopped) = mpsc::channel();
        let subject = subject.to_owned();
        let start = Instant::now();
        std::thread::spawn(move || {
            while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                eprintln!("STILL RUNNING after {:.0?}: {subject}", start.elapsed());
                report();
            }
        });
        Self { _stop: stop }
    }
}

fn report() {
    let test = process::Id::of(std::process::id());
    for name in state::names() {
        if let Ok(state) = State::load(&name)
            && state.owner == test
        {
            report_lab(&state);
        }
    }
    print_stacks("the test", std::process::id());
}

fn report_lab(state: &State) {
    let scope = Scope::lab(&state.name);
    let pids: Vec<String> = scope.processes().map(|id| id.pid.to_string()).collect();
    if !pids.is_empty() {
        let columns = "pid,stat,etime,time,wchan:24,args";
        let ps = [
            "ps",
            "--forest",
            "-ww",
            "-o",
            columns,
            "-p",
            &pids.join(","),
        ];
        print_output(&format!("processes of lab {}", state.name), &ps);
    }
    for (name, place) in &state.hosts {
        let host = Host::new(&state.name, name, place.addr);
        if let Some(pid) = host.daemon_pid() {
            print_stacks(&format!("the daemon of {name}"), pid);
            let log = host.log().display().to_string();
            let tail = ["tail", "-n", "20", &log];
            print_output(&format!("log of {name}"), &tail);
        }
    }
}

fn print_stacks(owner: &str, pid: u32) {
    let pid = pid.to_string();
    let threads = ["ps", "-L", "-o", "tid,stat,time,wchan:24,comm", &pid];
    print_output(&format!("threads of {owner}"), &threads);
    // eu-stack does not demangle Rust's symbols.
    let stacks = [
        "sh",
        "-c",
        &format!("eu-stack -n 24 -p {pid} | c++filt --no-verbose"),
    ];
    print_output(&format!("stacks of {owner}"), &stacks);
}

fn print_output(title: &str, argv: &[&str]) {
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", "60"]).args(argv);
    command.env_remove("DEBUGINFOD_URLS");
    match run::collect(&mut command, b"") {
        Ok(output) => eprintln!("--- {title}\n{}{}", output.stdout, output.stderr),
        Err(error) => eprintln!("--- {title}: {error:#}"),
    }
}
