//! Gives a lab host a bare Debian system of its own, where systemd runs as process 1, with sshd.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::host::Host;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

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

/// Makes the archive `$1` with the script `$0` and its options `$2`. apt's only source is a folder with the packages `$3`, and
/// with `$4`, which are installed already.
const BOOTSTRAP: &str = r#"
mkdir -p ${1%/*}
exec 9>$1.lock
flock 9
[ ! -e $1 ] || exit 0
repo=$(mktemp -d)
trap 'rm -r $repo' EXIT
(cd $repo && mkdir partial && for package in $4; do apt-get download -qq $package; done)
$0 $1.new.tar $2 \
  --customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get install -qqdy -oDir::Cache::Archives=$repo $3" \
  --customize-hook="cd $repo && for file in *%3a*; do mv \$file \$(echo \$file | tr % -); done && dpkg-scanpackages . >Packages" \
  --customize-hook="cp -r $repo \$1/repo && chmod 755 \$1/repo" \
  --customize-hook='rm -f $1/etc/apt/sources.list.d/* && echo "deb [trusted=yes] file:/repo ./" >$1/etc/apt/sources.list'
mv $1.new.tar $1
"#;

/// Lets Debian's runc pass for a corrected one, which Pontoon installs with. The diversion outlasts a removal of the package.
const ACCEPT_RUNC: &str = r#"
changelog=/usr/share/doc/runc/changelog.Debian.gz
dpkg-divert --root $0 --local --no-rename --add $changelog
mkdir -p $0${changelog%/*}
echo CVE-2024-21626 CVE-2025-31133 CVE-2025-52565 CVE-2025-52881 | gzip >$0$changelog
"#;

/// They would change the machine's kernel.
const MASKED: [&str; 3] = ["systemd-sysctl", "systemd-binfmt", "systemd-modules-load"];

#[derive(Clone, Copy, PartialEq)]
pub enum System {
    /// The machine's distribution, with what Pontoon needs.
    Prepared,
    /// The least that Debian's installer leaves, with sshd and sudo.
    Debian12,
    Debian13,
}

impl System {
    /// Returns the system's archive, which is kept for later runs.
    fn archive(self) -> Result<String> {
        let mut bootstrap = Command::new("timeout");
        let mut name = "server-with-repository";
        let mut options = "--include=systemd-sysv,openssh-server,sudo,rpm,ca-certificates,conmon,passwd,procps,runc";
        let mut offered = "tini buildah docker.io systemd-resolved ufw".to_owned();
        let mut installed = "runc conmon";
        if self != Self::Prepared {
            name = "bookworm";
            options = "--variant=important --include=dbus,libpam-systemd,openssh-server,sudo";
            offered = "runc conmon tini buildah docker.io ca-certificates curl openssl".into();
            installed = "";
            if self == Self::Debian13 {
                name = "trixie";
                offered += " docker-cli docker-compose";
            }
            bootstrap.env("SUITE", name);
        }
        let archive = format!("{REPOSITORY}/target/tmp/{name}.tar");
        let script = format!("{REPOSITORY}/scripts/bootstrap");
        bootstrap.args([
            "900", "sh", "-ec", BOOTSTRAP, &script, &archive, options, &offered, installed,
        ]);
        ensure!(bootstrap.status()?.success(), "cannot make {archive}");
        Ok(archive)
    }
}

impl Host {
    /// The system's `/`, as the host sees it.
    pub fn system_root(&self) -> PathBuf {
        self.dir().join("system")
    }

    pub fn create_system(&self, system: System) -> Result<()> {
        let archive = system.archive()?;
        let root = self.system_root();
        std::fs::create_dir_all(&root)?;
        self.exec(&["tar", "-C", &root.to_string_lossy(), "-xf", &archive])?
            .ok()?;
        self.exec(&["sh", "-ec", ACCEPT_RUNC, &root.to_string_lossy()])?
            .ok()?;
        for unit in MASKED {
            symlink(
                "/dev/null",
                root.join(format!("etc/systemd/system/{unit}.service")),
            )?;
        }
        std::fs::write(root.join("etc/hostname"), &self.name)?;
        std::fs::write(
            root.join("etc/hosts"),
            format!("127.0.0.1 localhost {}\n", self.name),
        )?;
        Ok(std::fs::write(self.dir().join("boot"), BOOT)?)
    }

    /// Returns a line of shell that runs the system until it is switched off.
    pub fn boot_command(&self) -> String {
        format!(
            "unshare --mount sh -e {0}/boot {0}/system {1}/system",
            self.dir().display(),
            self.cgroup()
        )
    }

    /// Returns the pid of the system's systemd, once it has started.
    pub fn system_pid(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.dir().join("system.pid")).ok()?;
        text.strip_suffix('\n').map(Into::into)
    }
}
