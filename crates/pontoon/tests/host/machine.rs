//! A lab host with a bare Debian system of its own, where systemd runs as process 1, with sshd.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use lab::{Host, System};

use crate::common::background::Background;
use crate::common::{Shell as _, binary, wait_until};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

pub struct Machine {
    pub host: Host,
    process: Background,
    pub pid: String,
}

impl Machine {
    pub fn boot(host: &Host) -> Self {
        Self::boot_with(host, System::Prepared)
    }

    pub fn boot_with(host: &Host, system: System) -> Self {
        host.create_system(system).unwrap();
        Self::start(host)
    }

    /// Makes the installed program report another release, whose version has the same length.
    pub fn pretend_release(&self, release: &str) {
        let own = env!("CARGO_PKG_VERSION").replace('.', "\\.");
        let dashed = |version: &str| version.replace('.', "-");
        let api = format!(
            "s/+pontoon\\.{}/+pontoon.{}/g",
            dashed(env!("CARGO_PKG_VERSION")),
            dashed(release)
        );
        self.ok(&format!(
            "LC_ALL=C sed -i '{api}; s/+pontoon\\.{own}/+pontoon.{release}/g; s/{own} (/{release} (/g' /usr/local/bin/pontoon"
        ));
        let version = self.ok("/usr/local/bin/pontoon --version");
        assert!(version.contains(release), "{version}");
    }

    /// Shuts the system down in order, and starts it again. The host's network namespace stays as it is.
    pub fn reboot(&mut self) {
        self.sh("systemctl poweroff");
        wait_until(120, "the system is off", || self.process.status().is_some());
        std::fs::remove_file(self.root().with_extension("pid")).unwrap();
        *self = Self::start(&self.host);
    }

    fn start(host: &Host) -> Self {
        let process = Background::start_for(1200 + 60 * soak_minutes(), host, &host.boot_command());
        wait_until(60, "systemd starts", || host.system_pid().is_some());
        let machine = Self {
            host: host.clone(),
            process,
            pid: host.system_pid().unwrap(),
        };
        wait_until(120, "the system has booted", || {
            let state = machine
                .sh("test -d /repo && systemctl is-system-running --wait")
                .stdout;
            ["running", "degraded"].contains(&state.trim())
        });
        machine
    }

    /// Runs a line of shell on the machine.
    pub fn sh(&self, line: &str) -> lab::Output {
        let path = "PATH=/usr/local/bin:/usr/sbin:/usr/bin";
        run_patiently(
            &self.host,
            &[
                "nsenter", "-t", &self.pid, "-a", "env", "-i", path, "sh", "-c", line,
            ],
        )
    }

    pub fn ok(&self, line: &str) -> String {
        let output = self.sh(line);
        assert_eq!(
            output.status,
            0,
            "{line}\n{}{}{}",
            output.stderr,
            output.stdout,
            self.sh("journalctl -n 30 -u 'pontoon*'").stdout
        );
        output.stdout.trim_end().to_owned()
    }

    /// The machine's `/`, as the host sees it.
    pub fn root(&self) -> PathBuf {
        self.host.system_root()
    }

    /// Builds packages of the format `deb` or `rpm` into the machine's `/`.
    pub fn add_packages(&self, format: &str) {
        pack(format, &binary(), &self.root());
    }

    /// Lists all that an installation adds.
    pub fn footprint(&self) -> String {
        let files = self.ok("find /usr/local /etc/systemd /etc/default /var/lib/pontoon /run/pontoon* /run/docker* | sort
             dpkg-query -W runc conmon; getent group docker; pgrep -l 'pontoon|pontmon'; true");
        files + &self.host.ok("ip -o link | cut -d: -f2; nft list tables")
    }

    /// Runs what provisioning scripts run on a host with Docker. `enable` comes twice, because it writes links.
    pub fn assert_is_in_dockers_place(&self) {
        for line in [
            "systemctl enable --now docker",
            "systemctl enable --now docker.socket docker.service",
            "systemctl is-enabled docker && systemctl is-enabled pontoon",
            "docker version -f {{.Server.Version}} | grep pontoon",
        ] {
            self.ok(line);
        }
    }

    /// Compares the daemon's executable, because the last release has this binary's version until the next one is cut.
    pub fn assert_runs_this_binary(&self) {
        let running = self.ok("cksum </proc/$(systemctl show -P MainPID pontoon)/exe");
        let built = self.host.ok(&format!("cksum <{}", binary().display()));
        assert_eq!(running, built, "on {}", self.host.name);
    }

    /// Has the host's `docker` command use a socket of the machine.
    pub fn use_socket(&self, path: &str) {
        let _ = std::fs::remove_file(self.host.socket());
        symlink(format!("/proc/{}/root{path}", self.pid), self.host.socket()).unwrap();
    }
}

/// Runs a command without a terminal, for up to five minutes.
pub fn run_patiently(host: &Host, command: &[&str]) -> lab::Output {
    let output = host
        .command("setsid")
        .args(["-w", "timeout", "-s", "KILL", "300"])
        .args(command)
        .output()
        .unwrap();
    lab::Output {
        status: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy_owned(output.stdout),
        stderr: String::from_utf8_lossy_owned(output.stderr),
    }
}

pub fn soak_minutes() -> u32 {
    std::env::var("MINUTES").map_or(60, |minutes| minutes.parse().unwrap())
}

pub fn pack(format: &str, program: &Path, into: &Path) {
    let mut build = Command::new(format!("{REPOSITORY}/packaging/build"));
    build
        .arg(format)
        .args([program, into])
        .env("COMPRESS", "no");
    assert!(build.status().unwrap().success());
}
