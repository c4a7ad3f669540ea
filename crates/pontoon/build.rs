//! Tells the program which commit it is built from.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=src");
    let mut commit = git(&["rev-parse", "--short=8", "HEAD"]).unwrap_or("unknown".into());
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        // Its commit may lag behind, or every commit would rebuild all end-to-end tests.
        commit += "-debug";
    } else if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={log}");
    }
    println!("cargo::rustc-env=PONTOON_COMMIT={commit}");
}
