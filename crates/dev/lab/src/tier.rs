//! Decides whether a `#[lab::test]` can run, and how long it waits.

use std::io::Write as _;
use std::time::Duration;

use crate::run;
use crate::skip::skip;
use crate::watchdog::Watchdog;

/// The second report comes shortly before nextest kills a test, after ten minutes.
const REPORT_PERIOD: Duration = Duration::from_secs(270);
const GENEROUS: Duration = Duration::from_secs(120);

/// Begins a `#[lab::test]`, or reports why it is skipped.
pub fn begin_test() -> Option<Watchdog> {
    // nextest and `scripts/test/each` pass this flag, and run one test in each process.
    if !has_flag("--exact") {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        let line = format!("SKIPPED: {test} needs a process of its own: use cargo nextest run\n");
        // `cargo test` hides what a passing test prints with `eprintln!`.
        let _ = std::io::stderr().write_all(line.as_bytes());
        return None;
    }
    if !rustix::process::geteuid().is_root() {
        skip("the test or the set-up of its programs needs root");
        return None;
    }
    if let Err(error) = run::program(&["unshare", "--net", "--mount", "true"]) {
        skip(&format!("the test needs namespaces: {error:#}"));
        return None;
    }
    Some(Watchdog::start("the test", REPORT_PERIOD))
}

/// Returns how long a test waits for an event that is due within `limit`.
///
/// No result of `make test`, `make test-all PARTS=properties` or plain `cargo test` depends on the machine's speed, so
/// they wait for at least two minutes. All other runs hold the product to the limit.
pub fn time_limit(limit: Duration) -> Duration {
    let profile = std::env::var("NEXTEST_PROFILE").unwrap_or_default();
    let is_plain_cargo_test = !has_flag("--exact") && !has_flag("--ignored");
    if profile == "quick" || profile == "check" || is_plain_cargo_test {
        limit.max(GENEROUS)
    } else {
        limit
    }
}

fn has_flag(flag: &str) -> bool {
    std::env::args().any(|argument| argument == flag)
}
