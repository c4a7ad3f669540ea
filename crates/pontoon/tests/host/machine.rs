//! A lab host with a bare Debian system of its own, where systemd runs as process 1, with sshd.

use std::fs::create_dir_all;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use lab::Host;

use crate::common::background::Background;
use crate::common::{Shell as _, binary, wait_until};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Boots the system in the directory `$1`, in a cgroup `$2` of its own. Writes the pid of its systemd to `$1.pid`.
const BOOT: &str = r#"
cgroup=$1/sys/fs/cgroup$2
mount --bind $1 $1
mount -t sysfs -o ro sysfs $1/sys
mount -t cgroup2 cgroup2 $1/sys/fs/cgroup
[ ! -d $cgroup ] || find $cgroup -depth -type d -delete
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
  mkdir dev/net
  for device in null zero full random urandom tty net/tun; do touch dev/$device; mount --bind /dev/$device dev/$device; done
  mkdir dev/pts dev/shm
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  ln -s /proc/self/fd dev/fd
  pivot_root . mnt
  umount -l mnt
  exec env -i container=lxc PATH=/usr/sbin:/usr/bin /lib/systemd/systemd' $1
"#;

/// Makes the archive `$1` with the script `$0`. apt's only source is a folder with what Pontoon and the tests install.
const BOOTSTRAP: &str = r#"
exec 9>$1.lock
flock 9
[ ! -e $1 ] || exit 0
repo=$(mktemp -d)
trap 'rm -r $repo' EXIT
(cd $repo && apt-get download -qq runc conmon && mkdir partial)
$0 $1.new.tar --include=systemd-sysv,openssh-server,sudo,rpm,ca-certificates,conmon,passwd,procps,runc \
  --customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get install -qqdy -oDir::Cache::Archives=$repo tini buildah docker.io systemd-resolved ufw" \
  --customize-hook="cd $repo && for file in *%3a*; do mv \$file \$(echo \$file | tr % -); done && dpkg-scanpackages . >Packages" \
  --customize-hook="cp -r $repo \$1/repo && chmod 755 \$1/repo" \
  --customize-hook='rm -f $1/etc/apt/sources.list.d/* && echo "deb [trusted=yes] file:/repo ./" >$1/etc/apt/sources.list'
mv $1.new.tar $1
"#;

pub struct Machine {
    pub host: Host,
    process: Background,
    pub pid: String,
}

impl Machine {
    pub fn boot(host: &Host) -> Self {
        let root = host.dir().join("system");
        create_dir_all(&root).unwrap();
        let tar = bare_system();
        let dir = root.display();
        host.ok(&format!("tar -C {dir} -xf {}", tar.display()));
        std::fs::write(root.join("etc/hostname"), &host.name).unwrap();
        std::fs::write(
            root.join("etc/hosts"),
            format!("127.0.0.1 localhost {}\n", host.name),
        )
        .unwrap();
        Self::start(host)
    }

    /// Shuts the system down in order, and starts it again. The host's network namespace stays as it is.
    pub fn reboot(&mut self) {
        self.sh("systemctl poweroff");
        wait_until(120, "the system is off", || self.process.status().is_some());
        std::fs::remove_file(self.root().with_extension("pid")).unwrap();
        *self = Self::start(&self.host);
    }

    fn start(host: &Host) -> Self {
        let root = host.dir().join("system");
        let dir = root.display();
        let script = host.dir().join("boot");
        std::fs::write(&script, BOOT).unwrap();
        let boot = format!(
            "unshare --mount sh -e {} {dir} {}/system",
            script.display(),
            host.cgroup()
        );
        let process = Background::start_for(1200 + 60 * soak_minutes(), host, &boot);
        let read_pid = || std::fs::read_to_string(root.with_extension("pid")).unwrap_or_default();
        wait_until(60, "systemd starts", || read_pid().ends_with('\n'));
        let machine = Self {
            host: host.clone(),
            process,
            pid: read_pid().trim().to_owned(),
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
        self.host.dir().join("system")
    }

    /// Builds packages of the format `deb` or `rpm` into the machine's `/`.
    pub fn add_packages(&self, format: &str) {
        pack(format, &binary(), &self.root());
    }

    /// Lists all that an installation adds.
    pub fn footprint(&self) -> String {
        let files = self.ok("find /usr/local /etc/systemd /etc/default /var/lib/pontoon /run/pontoon* /run/docker* | sort
             dpkg-query -W runc conmon; getent group docker; pgrep -l 'pontoon|conmon'; true");
        files + &self.host.ok("ip -o link | cut -d: -f2; nft list tables")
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
        stdout: String::from_utf8_lossy(&output.stdout).into(),
        stderr: String::from_utf8_lossy(&output.stderr).into(),
    }
}

pub fn soak_minutes() -> u32 {
    std::env::var("MINUTES").map_or(60, |minutes| minutes.parse().unwrap())
}

/// The archive is kept for later runs.
fn bare_system() -> PathBuf {
    let archive = Path::new(env!("CARGO_TARGET_TMPDIR")).join("server-with-repository.tar");
    let mut command = Command::new("timeout");
    command.args([
        "480",
        "sh",
        "-ec",
        BOOTSTRAP,
        &format!("{REPOSITORY}/scripts/bootstrap"),
    ]);
    assert!(command.arg(&archive).status().unwrap().success());
    archive
}

pub fn pack(format: &str, program: &Path, into: &Path) {
    let mut build = Command::new(format!("{REPOSITORY}/packaging/build"));
    build
        .arg(format)
        .args([program, into])
        .env("COMPRESS", "no");
    assert!(build.status().unwrap().success());
}
