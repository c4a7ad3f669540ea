//! Plays the same histories under Pontoon and under dockerd, and compares what their plugins get and what users see.
//!
//! ```text
//!   steps.rs        a seed's commands, some with an odd answer of a plugin
//!   recorder.rs     the volume, network, IPAM, log and authorization plugins of one host
//!   differences.rs  what may differ, and why
//! ```
//!
//! `make test-all PARTS=plugin-twin` plays that many histories, from the seed `FIRST` on.

mod differences;
mod recorder;
mod steps;

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use lab::{Host, Output};

use self::differences::{comparable, is_question};
use self::recorder::{Call, Recorder};
use self::steps::{Step, history};
use crate::common::{Shell as _, TestLab, dockerd, share_busybox, skip_on_docker, start_pontoon};
use crate::hunt::setting;

/// How long an engine may go on calling plugins after a command has ended.
const LATE_CALLS: Duration = Duration::from_secs(3);

/// One engine with its plugins.
struct Side {
    host: Host,
    recorder: Recorder,
    /// The random ids of the present history, in the order in which they have appeared.
    ids: Vec<String>,
    /// The questions so far, each with the names of its fields.
    questions: BTreeSet<String>,
}

impl Side {
    fn new(host: Host) -> Self {
        let recorder = Recorder::start(&host, &host.dir().join("plugins"));
        let host = host
            .with_variable("DOCKER_API_VERSION", "1.45")
            .with_variable("PID", &std::process::id().to_string());
        Self {
            host,
            recorder,
            ids: Vec::new(),
            questions: BTreeSet::new(),
        }
    }

    fn run(&self, step: &Step) -> Output {
        self.recorder.begin_step(step.odd_answer);
        self.host.sh(&step.command)
    }

    /// Describes the last step in lines that are equal for both engines. Returns them with the ids so far.
    fn observe(&mut self, step: &Step, output: &Output) -> (Vec<String>, Vec<String>) {
        let has_failed = output.status != 0;
        let mut lines = vec![format!("has failed: {has_failed}")];
        lines.extend(output.stdout.lines().map(|line| format!("prints {line}")));
        let calls = self.recorder.calls();
        let questions = calls.iter().filter(|call| is_question(&call.method));
        self.questions.extend(questions.map(form));
        let failing = step
            .odd_answer
            .filter(|_| has_failed)
            .map(|(method, _)| method);
        for call in comparable(calls, failing) {
            lines.push(format!("{} {}", call.method, call.body));
        }
        lines.extend(self.recorder.held());
        let mut ids = self.ids.clone();
        let lines = lines.iter().map(|line| number_ids(line, &mut ids));
        (lines.collect(), ids)
    }
}

/// Returns a call's method with the names of its fields, which a call without a body lacks.
fn form(call: &Call) -> String {
    let fields = call.body.as_object();
    let names = fields.map(|fields| Vec::from_iter(fields.keys()));
    format!("{} {names:?}", call.method)
}

/// Replaces each random id and MAC address by its position in `ids`, to which new ones are added.
fn number_ids(line: &str, ids: &mut Vec<String>) -> String {
    let is_separator = |c: char| !c.is_ascii_hexdigit() && c != ':';
    let mut numbered = line.to_owned();
    for word in line.split(is_separator) {
        let word = word.trim_start_matches("a256:");
        let is_mac = word.len() == 17 && word.matches(':').count() == 5;
        if word.len() != 64 && !is_mac {
            continue;
        }
        if !ids.iter().any(|id| id == word) {
            ids.push(word.to_owned());
        }
        let number = ids.iter().position(|id| id == word).unwrap();
        numbered = numbered.replace(word, &format!("#{number}"));
    }
    numbered
}

/// dockerd has no setting for its plugins' sockets. So it gets a `/run/docker/plugins` of its own, which other tests do not see.
fn start_dockerd(host: &Host, flags: &[&str]) {
    let programs = dockerd::folder();
    let wrapper = host.dir().join("bin/dockerd");
    std::fs::create_dir(host.dir().join("bin")).unwrap();
    let script = format!(
        "#!/bin/sh\nmkdir -p /run/docker/plugins\n\
         exec unshare --mount sh -ec 'mount --bind {} /run/docker/plugins; exec \"$@\"' sh {} \"$@\"\n",
        host.dir().join("plugins").display(),
        programs.join("dockerd").display()
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap();
    let path = format!("{}/bin:{}:{path}", host.dir().display(), programs.display());
    let host = host.clone().with_variable("PATH", &path);
    host.spawn_dockerd(flags).unwrap();
}

/// Runs a step under both engines, and describes how they differ.
fn compare(ours: &mut Side, theirs: &mut Side, step: &Step) -> Option<String> {
    let (our_output, their_output) = std::thread::scope(|scope| {
        let other = scope.spawn(|| theirs.run(step));
        (ours.run(step), other.join().unwrap())
    });
    let end = Instant::now() + LATE_CALLS;
    loop {
        let (our_lines, our_ids) = ours.observe(step, &our_output);
        let (their_lines, their_ids) = theirs.observe(step, &their_output);
        if our_lines == their_lines {
            ours.ids = our_ids;
            theirs.ids = their_ids;
            return None;
        }
        if Instant::now() > end {
            return Some(format!(
                "Pontoon: {}\n{}dockerd: {}\n{}",
                our_output.stderr.trim(),
                marked(&our_lines, &their_lines),
                their_output.stderr.trim(),
                marked(&their_lines, &our_lines)
            ));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Lists one engine's lines. Those that the other one has too are cut short.
fn marked(lines: &[String], others: &[String]) -> String {
    let mut text = String::new();
    for line in lines {
        if others.contains(line) {
            text += &format!("    {line:.50}\n");
        } else {
            text += &format!("  ! {line}\n");
        }
    }
    text
}

/// Plays a history up to its first difference, and removes what it has created.
fn play(ours: &mut Side, theirs: &mut Side, seed: u64) -> Result<(), String> {
    let (steps, removals) = history(seed);
    for side in [&mut *ours, &mut *theirs] {
        side.ids.clear();
        side.recorder.begin_history();
    }
    let mut played = String::new();
    for step in steps.iter().chain(&removals) {
        played += &format!("  {step}\n");
        if let Some(difference) = compare(ours, theirs, step) {
            for removal in &removals {
                ours.run(removal);
                theirs.run(removal);
            }
            return Err(format!("seed {seed} differs:\n{played}{difference}"));
        }
    }
    Ok(())
}

fn play_seeds(first: u64, count: u64) {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let mut ours = Side::new(h1.clone());
    let mut theirs = Side::new(h2.clone());
    let authorization = format!("--authorization-plugin=all{}", std::process::id());
    let plugin_dir = format!("--plugin-dir={}", h1.dir().join("plugins").display());
    start_pontoon(&h1, &[&authorization, &plugin_dir]);
    start_dockerd(&h2, &[&authorization]);
    share_busybox(&[h1, h2.clone()]);
    let mut differing = Vec::new();
    for seed in first..first + count {
        match play(&mut ours, &mut theirs, seed) {
            Ok(()) => println!("seed {seed} passes"),
            Err(difference) => {
                println!("{difference}");
                differing.push(seed);
            }
        }
    }
    assert!(
        differing.is_empty(),
        "of {count} seeds, these differ: {differing:?}"
    );
    let unheard_of = Vec::from_iter(ours.questions.difference(&theirs.questions));
    assert!(unheard_of.is_empty(), "dockerd does not ask {unheard_of:?}");
    h2.stop_daemon().unwrap();
    // dockerd logs the plugins' odd answers as errors.
    std::fs::write(h2.log(), "").unwrap();
    lab.without(&h2).assert_clean();
}

#[lab::test(full, busy)]
fn plugins_get_the_calls_that_dockerd_sends() {
    if skip_on_docker("the test starts both engines") {
        return;
    }
    if !dockerd::folder().join("dockerd").exists() {
        return lab::skip("the current dockerd is missing: run scripts/setup full");
    }
    play_seeds(1, 8);
}

#[test]
#[ignore = "make test-all PARTS=plugin-twin"]
fn many_seeds() {
    play_seeds(setting("FIRST", 1), setting("PLUGINS", 200));
}
