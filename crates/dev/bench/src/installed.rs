//! An engine as users have it: installed on Debian 12 under systemd, with its units, its scopes and Debian's runc.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use lab::Host;

use crate::process::shell;
use crate::sharing::wait;

/// Installs the dockerd and containerd that are on the `PATH`.
pub fn docker(host: &Host) -> Result<()> {
    boot(host)?;
    inside(
        host,
        "apt-get install -qqy docker.io && systemctl stop docker.socket docker containerd",
    )?;
    shell(
        host,
        &format!(
            "cd {} && bin=$(dirname $(which dockerd)) && cp $bin/docker* usr/sbin && cp $bin/containerd* usr/bin",
            host.system_root().display()
        ),
    )?;
    // Docker 29 asks for a time namespace, which Debian 12's runc does not know.
    inside(
        host,
        r#"mkdir -p /etc/docker && echo '{"features": {"time-namespaces": false}}' >/etc/docker/daemon.json && systemctl start docker"#,
    )
}

pub fn pontoon(host: &Host, binary: &Path) -> Result<()> {
    boot(host)?;
    std::fs::copy(binary, host.system_root().join("pontoon"))?;
    inside(host, "/pontoon install")
}

/// Adds the crun that is on the `PATH`, and has Pontoon use it. Its libraries have to keep their path.
pub fn add_crun(host: &Host) -> Result<()> {
    shell(
        host,
        &format!(
            "cd {} && crun=$(realpath $(which crun)) && cp -a --parents ${{crun%/bin/crun}} . && ln -s $crun usr/bin",
            host.system_root().display()
        ),
    )?;
    inside(
        host,
        r#"mkdir -p /etc/pontoon && echo '{"crun-under-systemd": true}' >/etc/pontoon/daemon.json && systemctl restart pontoon"#,
    )?;
    ensure!(
        host.docker_ok("info -f {{.DefaultRuntime}}")? == "crun",
        "Pontoon has not chosen this crun"
    );
    Ok(())
}

/// The system ends with the lab.
fn boot(host: &Host) -> Result<()> {
    host.create_system(lab::System::Prepared)?;
    host.command("sh")
        .args(["-c", &format!("{} &", host.boot_command())])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    let has_booted =
        "test -d /repo && systemctl is-system-running --wait | grep -E 'running|degraded'";
    wait(120, "the system has booted", || {
        Ok(inside(host, has_booted).is_ok())
    })?;
    std::os::unix::fs::symlink(format!("{}/run/docker.sock", root(host)), host.socket())?;
    // Each task of Docker's tries to pull its image, and would wait ten seconds for a name server.
    inside(
        host,
        "rm -f /etc/resolv.conf && echo nameserver 127.0.0.1 >/etc/resolv.conf",
    )?;
    inside(
        host,
        "apt-get update -qq && apt-get install -qqy dbus && systemctl start dbus && systemctl daemon-reexec",
    )
}

/// Returns the prefix for the paths that the host's engine sees.
pub fn root(host: &Host) -> String {
    host.system_pid()
        .map_or_default(|pid| format!("/proc/{pid}/root"))
}

fn inside(host: &Host, line: &str) -> Result<()> {
    let pid = host.system_pid().context("systemd has not started")?;
    let output = host
        .command("nsenter")
        .args([
            "-t",
            &pid,
            "-a",
            "env",
            "-i",
            "PATH=/usr/sbin:/usr/bin",
            "timeout",
            "300",
            "sh",
            "-c",
            line,
        ])
        .output()?;
    ensure!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
