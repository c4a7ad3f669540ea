//! Compares this program with the one that a host has.

use anyhow::{Result, ensure};
use subprocess::systemctl::property;

use super::files::{OWN_PROGRAM, PROGRAM};
use crate::run::run;

/// Whether the unit runs a copy of this very program.
pub fn runs_this_program(unit: &str) -> bool {
    let running = std::fs::read(format!("/proc/{}/exe", property(unit, "MainPID")));
    running.is_ok_and(|running| std::fs::read(OWN_PROGRAM).is_ok_and(|own| own == running))
}

pub fn numbers(version: &str) -> Vec<u32> {
    version
        .split('.')
        .map_while(|number| number.parse().ok())
        .collect()
}

/// Fails if a release, such as `0.4.0`, is later than this one.
pub fn refuse_downgrade(installed: &str) -> Result<()> {
    let own = env!("CARGO_PKG_VERSION");
    ensure!(
        numbers(installed) <= numbers(own),
        "Pontoon {installed} is installed, whose data {own} may not be able to open"
    );
    Ok(())
}

/// The same for the program in `/usr/local`.
pub fn check_installed() -> Result<()> {
    let version = run(PROGRAM, &["--version"]).unwrap_or_default();
    refuse_downgrade(version.split(' ').nth(1).unwrap_or_default())
}
