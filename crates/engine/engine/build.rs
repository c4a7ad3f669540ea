//! Builds the monitor as a small static program, which the engine has inside.

use std::env::var;
use std::error::Error;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../monitor");
    let target = var("TARGET")?;
    let out = var("OUT_DIR")?;
    let status = Command::new(var("CARGO")?)
        .args(["build", "--locked", "--ignore-rust-version"])
        .args(["--manifest-path", "../monitor/Cargo.toml"])
        .args(["--profile", "monitor", "--target", &target])
        .args(["--target-dir", &out])
        // The outer build holds the lock of its own directory, and has run the lints.
        .env("CARGO_BUILD_BUILD_DIR", &out)
        .env("RUSTC_WORKSPACE_WRAPPER", "")
        // Relocations would be private memory of each container's monitor.
        .env(
            "CARGO_ENCODED_RUSTFLAGS",
            "-Ctarget-feature=+crt-static\x1f-Crelocation-model=static",
        )
        .status()?;
    if !status.success() {
        return Err("cannot build the monitor: see above. It needs the static C library, from libc6-dev or glibc-static".into());
    }
    println!("cargo::rustc-env=MONITOR_PROGRAM={out}/{target}/monitor/pontmon");
    Ok(())
}
