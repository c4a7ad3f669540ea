//! Reports what a test leaves out. Rust's test harness cannot skip a running test, so the test
//! prints a line, which `scripts/test/report` and `scripts/test/each` look for.

use crate::paths;

/// Reports the running test as skipped. The caller returns at once.
pub fn skip(reason: &str) {
    println!("\nSKIPPED: {reason}");
}

/// Reports that the running test leaves out some of its checks.
pub fn skip_part(reason: &str) {
    println!("\nSKIPPED IN PART: {reason}");
}

/// Returns the reason to skip if `target/clients/<package>` lacks the program. `scripts/setup full`
/// installs it there if the machine has micromamba.
///
/// # Panics
///
/// If the program is missing and `CI` is `true`.
pub fn missing_client(package: &str, program: &str) -> Option<String> {
    if paths::client(package, program).exists() {
        return None;
    }
    let reason = format!("{program} is missing: install micromamba, then run scripts/setup full");
    let is_ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
    assert!(!is_ci, "{reason}");
    Some(reason)
}
