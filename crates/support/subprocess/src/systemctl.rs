//! Calls `systemctl`.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::Call;

/// A unit may restore thousands of containers, or wait for ever. At the deadline, only `systemctl`
/// is killed: systemd goes on starting or stopping the unit.
const JOB_DEADLINE: Duration = Duration::from_secs(15 * 60);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// Runs a command, and blocks until the units that it starts or stops have done so.
pub fn run(arguments: &[&str]) -> io::Result<()> {
    check(arguments, &call(arguments, JOB_DEADLINE).blocking_output()?)
}

/// Reads a unit's property. The value is empty if systemd does not know the unit.
pub fn property(unit: &str, name: &str) -> String {
    let arguments = ["show", "--value", "--property", name, unit];
    let output = call(&arguments, JOB_DEADLINE).blocking_output();
    output.map_or_default(|output| text(&output.stdout))
}

/// Sets a unit's property, given as `NAME=VALUE`, until the next boot.
pub async fn set_property(unit: &str, assignment: &str) -> io::Result<()> {
    let arguments = ["set-property", "--runtime", unit, assignment];
    check(
        &arguments,
        &call(&arguments, REQUEST_DEADLINE).output().await?,
    )
}

/// A file system that the host mounts at a boot, and that is not mounted now.
#[derive(Debug, PartialEq, Eq)]
pub struct MissingMount {
    pub path: PathBuf,
    /// systemd is still at it, or waits for its device.
    pub is_pending: bool,
}

/// Covers `/etc/fstab` and mount units. Without systemd, there are none.
pub fn missing_mounts() -> io::Result<Vec<MissingMount>> {
    if !Path::new("/run/systemd/system").is_dir() {
        return Ok(Vec::new());
    }
    let properties = "--property=Where,LoadState,ActiveState,Job,WantedBy,RequiredBy,ConditionResult,ConditionTimestampMonotonic";
    let states = "--state=inactive,failed,activating,deactivating";
    let arguments = ["show", "--all", states, properties, "*.mount"];
    let output = call(&arguments, REQUEST_DEADLINE).blocking_output()?;
    check(&arguments, &output)?;
    Ok(Vec::from_iter(
        text(&output.stdout).split("\n\n").filter_map(missing_mount),
    ))
}

fn missing_mount(unit: &str) -> Option<MissingMount> {
    let properties = BTreeMap::from_iter(unit.lines().filter_map(|line| line.split_once('=')));
    let value = |name| properties.get(name).copied().unwrap_or_default();
    let mut users = value("WantedBy")
        .split(' ')
        .chain(value("RequiredBy").split(' '));
    let is_wanted = users.any(|user| user.ends_with(".target"));
    let is_mounted = matches!(value("ActiveState"), "active" | "reloading");
    let is_skipped =
        value("ConditionResult") == "no" && value("ConditionTimestampMonotonic") != "0";
    let exists = value("LoadState") == "loaded" && value("Where").starts_with('/');
    (exists && is_wanted && !is_mounted && !is_skipped).then(|| MissingMount {
        path: value("Where").into(),
        is_pending: !value("Job").is_empty(),
    })
}

/// Whether the host is about to power off or reboot.
pub async fn is_host_stopping() -> bool {
    let output = call(&["is-system-running"], REQUEST_DEADLINE)
        .output()
        .await;
    output.is_ok_and(|output| text(&output.stdout) == "stopping")
}

fn call(arguments: &[&str], deadline: Duration) -> Call<'static> {
    let mut command = Command::new("systemctl");
    // The end of the user's terminal must not end the call.
    command.args(arguments).process_group(0);
    Call::new(command, deadline)
}

fn check(arguments: &[&str], output: &Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let line = arguments.join(" ");
    Err(io::Error::other(format!(
        "systemctl {line}: {}: {}",
        output.status,
        text(&output.stderr)
    )))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

#[test]
fn only_mounts_that_a_boot_makes_can_be_missing() {
    let usual = "Where=/data LoadState=loaded ActiveState=inactive Job= WantedBy=local-fs.target RequiredBy= \
                 ConditionResult=no ConditionTimestampMonotonic=0";
    for (changes, is_pending) in [
        ("", Some(false)),
        ("Job=12", Some(true)),
        (
            "ActiveState=failed WantedBy= RequiredBy=remote-fs.target",
            Some(false),
        ),
        ("ActiveState=active", None),
        ("WantedBy= RequiredBy=data-below.mount", None),
        ("Where= LoadState=not-found", None),
        ("LoadState=masked", None),
        ("ConditionTimestampMonotonic=5", None),
    ] {
        let unit = format!("{usual} {changes}").replace(' ', "\n");
        assert_eq!(
            missing_mount(&unit).map(|m| m.is_pending),
            is_pending,
            "{changes}"
        );
    }
}
