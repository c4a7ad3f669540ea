//! The report of a test that hangs.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::container::run;
use crate::common::{TestLab, skip_on_docker};

const HANGS: &str = "PONTOON_E2E_HANGS";

fn hang_until_the_input_ends() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "c1", "");
    let _watchdog = lab::Watchdog::start("a step", Duration::from_secs(1));
    std::io::read_to_string(std::io::stdin()).unwrap();
}

#[lab::test(full)]
fn a_test_that_hangs_prints_processes_stacks_and_logs() {
    if skip_on_docker("dockerd has no symbols") {
        return;
    }
    if std::env::var_os(HANGS).is_some() {
        return hang_until_the_input_ends();
    }
    let mut test = Command::new(std::env::current_exe().unwrap())
        .args(std::env::args_os().skip(1))
        .env(HANGS, "1")
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut report = String::new();
    for line in BufReader::new(test.stderr.take().unwrap()).lines() {
        let line = line.unwrap();
        if line == "--- stacks of the test" {
            test.stdin = None;
        }
        report += &format!("{line}\n");
    }
    assert!(test.wait().unwrap().success(), "{report}");
    for (title, expected) in [
        ("processes of lab", "sleep 3600"),
        ("stacks of the daemon of h1", "tokio::runtime"),
        ("log of h1", " INFO "),
    ] {
        let section = report.split("--- ").find(|text| text.starts_with(title));
        assert!(
            section.is_some_and(|text| text.contains(expected)),
            "{title}: {report}"
        );
    }
}
