//! The foundation of all end-to-end tests: a lab with a daemon on each host, driven by the stock `docker` CLI.
//!
//! `PONTOON_E2E_ENGINE=docker` runs the same tests against Docker's own daemon (20.10). Where that one behaves differently,
//! a test asks [`is_docker`] and says why. Where it leaves checks out, it calls [`skip_on_docker`] or
//! [`skip_part_on_docker`].
#![allow(
    dead_code,
    unused_imports,
    clippy::unwrap_used,
    reason = "each test program uses its part; a panic is how a test fails"
)]

pub mod anywhere;
pub mod background;
pub mod container;
pub mod dns_server;
pub mod dockerd;
pub mod engine_lab;
pub mod error_table;
pub mod etcd;
pub mod flannel;
pub mod flows;
pub mod http_service;
pub mod last_release;
pub mod many_containers;
pub mod markdown;
pub mod mesh;
pub mod mixed_swarm;
pub mod plugin;
pub mod proxy_header;
pub mod random;
pub mod registry;
pub mod small_server;
pub mod sshd;
pub mod swarm;
pub mod timers;
pub mod tunnel_process;
pub mod vpn;

use std::fmt::Debug;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use lab::{Host, Lab, Output, Watchdog};
pub use swarm::{swarm_init, swarm_join, swarm_join_all};

/// Whether the tests run against Docker's own daemon.
pub fn is_docker() -> bool {
    std::env::var("PONTOON_E2E_ENGINE").is_ok_and(|engine| engine == "docker")
}

/// Whether all hosts are far from each other, as in `make test-all PARTS=slow-links`.
pub fn has_slow_links() -> bool {
    std::env::var("PONTOON_E2E_LINKS").is_ok_and(|links| links == "slow")
}

/// Extends a time limit in seconds for `make test` and for slow links.
fn time_limit(seconds: u64) -> u64 {
    let seconds = lab::time_limit(Duration::from_secs(seconds)).as_secs();
    if has_slow_links() {
        seconds + 20
    } else {
        seconds
    }
}

/// Returns how many seconds a client waits for one answer. In `make test` that outlasts a stalled
/// server, but leaves time for further polls, because the request may be lost.
pub fn answer_limit(seconds: u64) -> u64 {
    let limit = lab::time_limit(Duration::from_secs(seconds));
    limit.as_secs().min(10)
}

pub fn kernel_has_ipvs() -> bool {
    let check = "test -e /proc/net/ip_vs || grep -q /ip_vs.ko /lib/modules/$(uname -r)/modules.dep";
    let output = std::process::Command::new("sh")
        .args(["-c", check])
        .output();
    let has = output.unwrap().status.success();
    if !has {
        lab::skip("this kernel has no IPVS");
    }
    has
}

/// Reports the test as skipped if it runs against Docker's own daemon, and returns whether it does.
#[must_use]
pub fn skip_on_docker(reason: &str) -> bool {
    if is_docker() {
        lab::skip(reason);
    }
    is_docker()
}

/// [`skip_on_docker`] for some checks of a test. The report names the caller's line.
#[must_use]
#[track_caller]
pub fn skip_part_on_docker() -> bool {
    if is_docker() {
        let at = std::panic::Location::caller();
        lab::skip_part(&format!(
            "Docker 20.10 differs at {}:{}",
            at.file(),
            at.line()
        ));
    }
    is_docker()
}

/// The `pontoon` binary under test: the one of this build, or an optimised one for slow machines.
pub fn binary() -> PathBuf {
    let other = std::env::var_os("PONTOON_E2E_BINARY").map(PathBuf::from);
    other.unwrap_or_else(|| env!("CARGO_BIN_EXE_pontoon").into())
}

/// A lab whose hosts run the engine and have the image `busybox`.
pub struct TestLab {
    lab: Option<Lab>,
    is_audited: bool,
    scope: audit::Scope,
}

impl TestLab {
    /// `[2, 1]`: h1 and h2 on one segment, h3 behind a router.
    pub fn new(hosts_per_segment: &[usize]) -> Self {
        Self::with_flags(hosts_per_segment, &[])
    }

    pub fn with_flags(hosts_per_segment: &[usize], flags: &[&str]) -> Self {
        let lab = Self::without_daemons(hosts_per_segment);
        std::thread::scope(|scope| {
            for host in lab.all_hosts() {
                scope.spawn(move || start_daemon(&host, flags));
            }
        });
        share_busybox(&lab.all_hosts());
        lab
    }

    pub fn without_daemons(hosts_per_segment: &[usize]) -> Self {
        let mut lab = Self {
            lab: Some(Lab::in_memory(hosts_per_segment).unwrap()),
            is_audited: true,
            scope: audit::Scope::default(),
        };
        for host in lab.all_hosts() {
            std::fs::create_dir_all(host.dir()).unwrap();
            if has_slow_links() {
                // A packet passes two links: a round trip takes 150 ms, and 1 % is lost each way.
                lab.network().slow_down(&host.name, 38, 0.5).unwrap();
            }
        }
        lab
    }

    /// All hosts in one swarm: h1 is its manager, the others are workers.
    pub fn swarm(hosts_per_segment: &[usize]) -> Self {
        let lab = Self::new(hosts_per_segment);
        let hosts = lab.all_hosts();
        let (manager, workers) = hosts.split_first().unwrap();
        swarm_init(manager);
        swarm_join_all(workers, manager);
        lab
    }

    /// The wires between the hosts, which a test can cut or narrow.
    pub fn network(&mut self) -> &mut Lab {
        self.lab.as_mut().unwrap()
    }

    pub fn all_hosts(&self) -> Vec<Host> {
        let lab = self.lab.as_ref().unwrap();
        lab.hosts().map(|name| lab.host(name).unwrap()).collect()
    }

    pub fn hosts<const N: usize>(&self) -> [Host; N] {
        self.all_hosts().try_into().unwrap()
    }

    /// A client behind the router, without a daemon.
    pub fn outside(&self) -> Host {
        self.lab.as_ref().unwrap().host("outside").unwrap()
    }

    /// Names a host that is stopped, cut off or not ready at the end. The audit demands all others.
    #[must_use]
    pub fn without(mut self, host: &Host) -> Self {
        self.scope.absent.push(host.name.clone());
        self
    }

    /// Leaves the audit out of [`Self::assert_clean`], for a test that ends in a state that it would refuse.
    #[must_use]
    pub fn without_audit(mut self, reason: &str) -> Self {
        println!("no audit: {reason}");
        self.is_audited = false;
        self
    }

    /// Ends every test: what the daemons say is what runs, no daemon has logged an error, and nothing of the lab is left.
    pub fn assert_clean(self) {
        self.assert_clean_except(|_| false);
    }

    /// [`Self::assert_clean`] for tests that cause errors: these may be in the logs.
    pub fn assert_clean_except(mut self, expected: impl Fn(&str) -> bool) {
        if self.is_audited && !is_docker() {
            let scope = std::mem::take(&mut self.scope);
            let faults = lasting_faults(|| audit::Site::observe(self.network(), &scope)?.faults());
            assert!(faults.is_empty(), "the audit found:\n{}", faults.join("\n"));
        }
        for host in self.all_hosts() {
            let mut errors = logged_errors(&host);
            errors.retain(|error| !expected(error));
            assert_eq!(errors, Vec::<String>::new(), "{}", host.name);
        }
        assert_eq!(self.lab.take().unwrap().down(), Vec::<String>::new());
    }
}

impl Drop for TestLab {
    /// Prints the end of each daemon's log if the test failed. The lab keeps the whole logs.
    fn drop(&mut self) {
        if self.lab.is_none() || !std::thread::panicking() {
            return;
        }
        for host in self.all_hosts() {
            let log = std::fs::read_to_string(host.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(40)..].join("\n");
            eprintln!("--- log of {}\n{tail}", host.name);
        }
    }
}

/// Gives all hosts the image `busybox` with one id, as a registry would. Otherwise the tasks of a
/// swarm would depend on the manager that has pinned its own.
pub fn share_busybox(hosts: &[Host]) {
    let (first, others) = hosts.split_first().unwrap();
    first.import_busybox().unwrap();
    if others.is_empty() {
        return;
    }
    let archive = first.dir().join("shared-image.tar");
    first.ok(&format!("docker save busybox >{}", archive.display()));
    std::thread::scope(|scope| {
        for host in others {
            scope.spawn(|| host.ok(&format!("docker load <{}", archive.display())));
        }
    });
}

/// Starts the engine under test on this host.
pub fn start_daemon(host: &Host, flags: &[&str]) {
    match is_docker() {
        true => host.spawn_dockerd(flags).unwrap(),
        false => start_pontoon(host, flags),
    }
}

/// Starts Pontoon, also with the flags in `PONTOON_E2E_FLAGS`: `--fast-path=off` runs all tests without the fast path.
pub fn start_pontoon(host: &Host, flags: &[&str]) {
    let more = std::env::var("PONTOON_E2E_FLAGS").unwrap_or_default();
    let new = more.split_whitespace().filter(|flag| {
        let name = flag.split('=').next();
        !flags.iter().any(|f| f.split('=').next() == name)
    });
    let flags: Vec<&str> = flags.iter().copied().chain(new).collect();
    host.spawn_pontoon(&binary(), &flags).unwrap();
}

/// Error lines and panics in the logs of this host's daemons. Each is a bug of ours; dockerd logs errors in normal operation.
fn logged_errors(host: &Host) -> Vec<String> {
    if is_docker() {
        return Vec::new();
    }
    // Some tests start a daemon in the background themselves.
    let entries = std::fs::read_dir(host.dir()).unwrap().flatten();
    let logs = entries.filter(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name == "daemon.log" || name.starts_with("background-")
    });
    let text: String = logs
        .filter_map(|log| std::fs::read_to_string(log.path()).ok())
        .collect();
    let errors = text
        .lines()
        .filter(|line| line.contains(" ERROR ") || line.contains("panicked at"));
    errors.map(str::to_string).collect()
}

/// Shell commands on a lab host, where `docker` talks to the host's daemon.
pub trait Shell {
    /// Runs a line of shell.
    fn sh(&self, line: &str) -> Output;

    /// Runs a line of shell that must succeed. Returns its standard output without trailing white space.
    fn ok(&self, line: &str) -> String;

    /// [`Self::ok`], with the output parsed as JSON.
    fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(line)).unwrap()
    }
}

impl Shell for Host {
    fn sh(&self, line: &str) -> Output {
        let _watchdog = Watchdog::start(line, Duration::from_secs(70));
        // Not SIGTERM: some docker commands pass that on to the container.
        let mut command = self.command("timeout");
        command
            .args(["-s", "KILL", "90", "sh", "-c", line])
            .stdin(Stdio::null());
        let output = command.output().unwrap();
        Output {
            status: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy_owned(output.stdout),
            stderr: String::from_utf8_lossy_owned(output.stderr),
        }
    }

    fn ok(&self, line: &str) -> String {
        let output = repeat_if_overtaken(line, || self.sh(line));
        assert_eq!(
            output.status, 0,
            "{}: {line}\n{}{}",
            self.name, output.stderr, output.stdout
        );
        output.stdout.trim_end().to_string()
    }
}

/// The CLI reads an object, then writes it. If a node has reported its state in between, the
/// managers change nothing, and a user repeats the command.
pub fn repeat_if_overtaken(line: &str, run: impl Fn() -> Output) -> Output {
    let is_one_command = line.starts_with("docker ") && !line.contains([';', '&', '|', '\n']);
    let is_overtaken = |text: &str| text.contains("update out of sequence");
    let mut output = run();
    for _ in 0..2 {
        if is_one_command && (is_overtaken(&output.stderr) || is_overtaken(&output.stdout)) {
            output = run();
        }
    }
    output
}

/// Waits until the condition holds and returns how long that took. `what` completes the sentence "not within 5 s: …".
#[track_caller]
pub fn wait_until(seconds: u64, what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let seconds = time_limit(seconds);
    let start = Instant::now();
    let mut asked = start;
    while !condition() {
        assert!(
            !is_too_late(start, asked, seconds),
            "not within {seconds} s: {what}"
        );
        pause(start, &mut asked);
    }
    report_if_close(start, seconds);
    start.elapsed()
}

/// Whether a failed poll that began at `asked` ends the wait. One that began in time may have seen
/// a state that was still allowed, so it is repeated, unless it hung.
fn is_too_late(start: Instant, asked: Instant, seconds: u64) -> bool {
    let limit = Duration::from_secs(seconds);
    let allowance = (limit / 2).clamp(Duration::from_millis(1500), Duration::from_secs(5));
    asked >= start + limit || start.elapsed() > limit + allowance
}

/// Prints the place of a wait that took over a third of its limit: a slower machine may miss it.
#[track_caller]
fn report_if_close(start: Instant, seconds: u64) {
    let waited = start.elapsed();
    if waited * 3 > Duration::from_secs(seconds) {
        let place = std::panic::Location::caller();
        eprintln!("CLOSE: {place} waited {waited:.1?} of {seconds} s");
    }
}

/// Sleeps between two polls of a wait that began at `start`: as long as the last poll took, or a
/// fifth of the wait so far. Most polls start the `docker` CLI, and tests share the machine.
pub fn pause(start: Instant, asked: &mut Instant) {
    let pause = asked.elapsed().max(start.elapsed() / 5);
    std::thread::sleep(pause.clamp(Duration::from_millis(20), Duration::from_millis(250)));
    *asked = Instant::now();
}

/// Waits until the value is the expected one.
#[track_caller]
pub fn eventually_eq<T: PartialEq + Debug>(
    seconds: u64,
    expected: T,
    mut actual: impl FnMut() -> T,
) {
    let seconds = time_limit(seconds);
    let start = Instant::now();
    let mut asked = start;
    loop {
        let now = actual();
        if now == expected || is_too_late(start, asked, seconds) {
            assert_eq!(now, expected, "after {seconds} s");
            return report_if_close(start, seconds);
        }
        pause(start, &mut asked);
    }
}

/// Repeats a search until it finds no fault. Returns the faults that are still there after 30 s.
pub fn lasting_faults(mut search: impl FnMut() -> anyhow::Result<Vec<String>>) -> Vec<String> {
    let start = Instant::now();
    let limit = Duration::from_secs(time_limit(30));
    loop {
        let is_last = start.elapsed() > limit;
        let faults = search().unwrap_or_else(|error| vec![format!("{error:#}")]);
        if faults.is_empty() || is_last {
            return faults;
        }
        std::thread::sleep(
            (start.elapsed() / 2).clamp(Duration::from_millis(100), Duration::from_secs(3)),
        );
    }
}

/// Collects unexpected values, so that a test reports all of them and not only the first.
#[derive(Default)]
pub struct Differences(Vec<String>);

impl Differences {
    pub fn compare(&mut self, what: &str, expected: &str, actual: &str) {
        if expected != actual {
            self.0.push(format!(
                "{what}\n  expected: {expected}\n    actual: {actual}"
            ));
        }
    }

    /// Compares fields of a JSON value, given as JSON pointers with the expected JSON text.
    pub fn compare_json<T: AsRef<str>>(
        &mut self,
        value: &serde_json::Value,
        fields: impl IntoIterator<Item = (&'static str, T)>,
    ) {
        for (pointer, expected) in fields {
            let actual = value.pointer(pointer).map(ToString::to_string);
            self.compare(pointer, expected.as_ref(), &actual.unwrap_or_default());
        }
    }

    pub fn assert_none(self) {
        assert!(
            self.0.is_empty(),
            "{} differ:\n{}",
            self.0.len(),
            self.0.join("\n")
        );
    }
}

/// Everything that a failed command might leave on a host: namespaces, links, containers, networks, images.
pub fn footprint(host: &Host) -> Vec<String> {
    // Docker removes unused namespaces only once a minute.
    let namespaces = if is_docker() { "true" } else { "ls exec/netns" };
    let line = format!(
        "cd {}; {namespaces}; ip -o link | cut -d: -f2 | cut -d@ -f1; docker ps -aq --no-trunc; docker network ls -q --no-trunc; \
         docker images -aq",
        host.dir().display()
    );
    let mut lines: Vec<String> = host
        .sh(&line)
        .stdout
        .lines()
        .map(|line| line.trim().to_string())
        .collect();
    lines.sort();
    lines
}

/// Gives each host the address `fd99::1`, `fd99::2`, … on its segment.
pub fn add_ipv6_addresses(hosts: &[&Host]) {
    for (number, host) in (1..).zip(hosts) {
        host.ok(&format!("ip -6 addr add fd99::{number}/64 dev eth0 nodad"));
    }
}

/// Connects to `address port` and returns what the server says; empty if there is no answer within a second.
pub fn connect(from: &Host, to: &str) -> String {
    let answer = from.sh(&format!("busybox nc -w1 {to} </dev/null")).stdout;
    answer.trim().to_string()
}

/// Waits until a program on the host listens on this port of its loopback address.
pub fn wait_for_listener(host: &Host, port: u16) {
    eventually_eq(10, 0, || {
        host.sh(&format!("busybox nc -w1 127.0.0.1 {port} </dev/null"))
            .status
    });
}

/// Returns a folder that `scripts/setup full` has filled, or reports the test as skipped.
pub fn unpacked(name: &str) -> Option<std::path::PathBuf> {
    if skip_on_docker("Docker does not run this program") {
        return None;
    }
    let clients = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clients");
    let dir = clients.join(name);
    if !dir.join(".versions").exists() {
        lab::skip(&format!("{name} is missing: run scripts/setup full"));
        return None;
    }
    Some(dir.canonicalize().unwrap())
}
