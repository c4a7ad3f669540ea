//! The Debian packages on a machine of their own: a bare Debian system, where systemd runs as process 1.

use std::fs::create_dir_all;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::background::Background;
use crate::common::container::inspect;
use crate::common::registry::{Options, Registry};
use crate::common::{
    Shell as _, TestLab, binary, connect, eventually_eq, skip_on_docker, swarm_init, wait_until,
};
use lab::Host;

#[path = "../../examples/manual.rs"]
#[allow(dead_code, reason = "an example has a main function")]
mod manual;

/// Boots the system in the directory `$1`, in a cgroup `$2` of its own. Writes the pid of its systemd to `$1.pid`.
const BOOT: &str = r#"
cgroup=$1/sys/fs/cgroup$2
mount --bind $1 $1
mount -t sysfs -o ro sysfs $1/sys
mount -t cgroup2 cgroup2 $1/sys/fs/cgroup
mkdir -p $cgroup
echo $$ >$cgroup/cgroup.procs
exec unshare --mount --pid --fork --uts --ipc --cgroup sh -ec '
  read pid rest </proc/self/stat
  echo $pid >$0.pid
  cd $0
  umount sys/fs/cgroup
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t proc proc proc
  mount -t tmpfs tmpfs run
  mount -t tmpfs tmpfs dev
  for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
  mkdir dev/pts dev/shm
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  ln -s /proc/self/fd dev/fd
  pivot_root . mnt
  umount -l mnt
  exec env -i container=lxc PATH=/usr/sbin:/usr/bin /lib/systemd/systemd' $1
"#;

/// What `packaging/debian/control` names.
const DEPENDENCIES: &str = "ca-certificates,conmon,passwd,procps,runc";

/// Installs systemd and the packages `$0`, and nothing else, into the archive `$1`.
const BOOTSTRAP: &str = r#"
. /etc/os-release
sources=$(ls /etc/apt/sources.list /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list.d/ubuntu.sources 2>/dev/null || true)
mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --include=systemd-sysv,$0 $VERSION_CODENAME $1.new.tar $sources
mv $1.new.tar $1
"#;

struct Machine {
    host: Host,
    _process: Background,
    pid: String,
}

impl Machine {
    fn boot(host: &Host) -> Self {
        let root = host.dir().join("system");
        create_dir_all(&root).unwrap();
        let (tar, dir) = (bare_system(), root.display());
        host.ok(&format!("tar -C {dir} -xf {}", tar.display()));
        let script = host.dir().join("boot");
        std::fs::write(&script, BOOT).unwrap();
        let boot = format!(
            "unshare --mount sh -e {} {dir} {}/system",
            script.display(),
            host.cgroup()
        );
        let process = Background::start(host, &boot);
        let read_pid = || std::fs::read_to_string(root.with_extension("pid")).unwrap_or_default();
        wait_until(10, "systemd starts", || read_pid().ends_with('\n'));
        let machine = Self {
            host: host.clone(),
            _process: process,
            pid: read_pid().trim().to_owned(),
        };
        wait_until(30, "the system has booted", || {
            machine.sh("systemctl is-system-running --wait").status == 0
        });
        machine
    }

    /// Runs a line of shell on the machine.
    fn sh(&self, line: &str) -> lab::Output {
        let enter = ["nsenter", "-t", &self.pid, "-a", "sh", "-c", line];
        self.host.exec(&enter).unwrap()
    }

    fn ok(&self, line: &str) -> String {
        let output = self.sh(line);
        assert_eq!(
            output.status,
            0,
            "{line}\n{}{}{}",
            output.stderr,
            output.stdout,
            self.sh("journalctl -n 30 -u pontoon -u pontoon.socket")
                .stdout
        );
        output.stdout.trim_end().to_owned()
    }

    /// Has the host's `docker` command use a socket of the machine.
    fn use_socket(&self, path: &str) {
        let _ = std::fs::remove_file(self.host.socket());
        symlink(format!("/proc/{}/root{path}", self.pid), self.host.socket()).unwrap();
    }
}

/// An archive of Debian with systemd and what the package depends on. It is kept for later runs of the test.
fn bare_system() -> PathBuf {
    let name = format!("bare-system-{}.tar", DEPENDENCIES.replace(',', "-"));
    let archive = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    if !archive.exists() {
        let mut command = Command::new("timeout");
        command.args(["240", "sh", "-ec", BOOTSTRAP, DEPENDENCIES]);
        assert!(command.arg(&archive).status().unwrap().success());
    }
    archive
}

/// Builds the packages and returns their directory.
fn build_packages(host: &Host) -> PathBuf {
    let (pages, packages) = (host.dir().join("manual"), host.dir().join("packages"));
    manual::write(&pages).unwrap();
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/build");
    let output = Command::new(build)
        .args([&binary(), &pages, &packages])
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    packages
}

#[test]
fn install_use_upgrade_and_remove() {
    if skip_on_docker("the packages are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let packages = build_packages(&h1);
    let machine = Machine::boot(&h1);
    let links = h1.ok("ip -o link | cut -d: -f2");
    h1.ok(&format!(
        "cp {}/*.deb {}/system",
        packages.display(),
        h1.dir().display()
    ));

    machine.ok("dpkg -i /pontoon_*.deb && systemctl is-active pontoon");
    let registry = Registry::start(&h1, 5000, Options::default());
    let settings = format!(r#"{{"insecure-registries": ["{}"]}}"#, registry.address);
    machine.ok(&format!(
        "mkdir /etc/docker && echo '{settings}' >/etc/docker/daemon.json && systemctl restart pontoon"
    ));
    machine.use_socket("/run/pontoon.sock");
    let image = format!("{}/busybox", registry.address);
    h1.import_busybox().unwrap();
    h1.ok(&format!(
        "docker tag busybox {image} && docker push -q {image} && docker rmi busybox {image}"
    ));
    h1.ok(&format!("docker pull -q {image}"));
    swarm_init(&h1);
    h1.ok(&format!(
        "docker service create --stop-grace-period 0s --name web -p 8080:80 {image} nc -ll -p 80 -e hostname"
    ));
    let task = h1.ok("docker ps -q");
    let answer = || connect(&h1, &format!("{} 8080", h1.addr));
    eventually_eq(10, task.clone(), answer);
    machine.ok("zgrep -q 'Run the container engine' /usr/share/man/man1/pontoon-daemon.1.gz");
    machine.ok("bash -n /usr/share/bash-completion/completions/pontoon");

    // In place of Docker: its socket and the names of its units.
    machine.ok("dpkg -i /pontoon-docker_*.deb && systemctl is-active docker.service docker.socket");
    machine.use_socket("/run/docker.sock");
    let started = inspect(&h1, &task, "{{.State.Pid}} {{.State.StartedAt}}");
    let daemon = machine.ok("cat /run/pontoon.pid");
    machine.ok("dpkg -i /pontoon_*.deb && systemctl is-active pontoon");
    assert_ne!(
        machine.ok("cat /run/pontoon.pid"),
        daemon,
        "the daemon was upgraded"
    );
    assert_eq!(
        inspect(&h1, &task, "{{.State.Pid}} {{.State.StartedAt}}"),
        started
    );
    eventually_eq(10, task.clone(), answer);

    machine.ok("dpkg -r pontoon-docker && ! systemctl cat docker && ! ls /run/docker.sock");
    machine.use_socket("/run/pontoon.sock");
    assert_eq!(h1.ok("docker ps -q"), task);
    machine.ok("dpkg -r pontoon && ls /var/lib/pontoon/containers");
    let processes = machine.ok("cat /proc/[0-9]*/comm");
    for ended in ["pontoon", "conmon", "nc"] {
        assert!(!processes.lines().any(|name| name == ended), "{processes}");
    }
    assert_eq!(h1.ok("ip -o link | cut -d: -f2"), links);
    assert_eq!(h1.ok("nft list tables"), "");
    machine.ok("dpkg -P pontoon && ! ls -d /var/lib/pontoon");
    lab.assert_clean();
}
