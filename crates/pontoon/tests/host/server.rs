//! A lab host with the usual paths, on which `pontoon migrate` runs without flags.
//!
//! Its commands run in a mount namespace with its own `/etc`, `/run`, `/var/lib`, `/mnt` and
//! `/opt`. `/etc` and `/var/lib` share the system disk. `systemctl` is `systemctl.sh`, which gives
//! the daemons the flags in `$SERVER_DIR/docker.flags` and `$SERVER_DIR/pontoon.flags`.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lab::{Host, Output};
use serde_json::Value;

use crate::common::{Shell, TestLab, binary, dockerd, skip_on_docker};

/// The time limit of a command or a request.
pub const PATIENCE: Duration = Duration::from_secs(240);

/// Defines `disk FOLDER MEGABYTES`. The loop device goes away with the namespace.
const DISK: &str = r#"disk() {
  image=$(mktemp "$SERVER_DIR/disk.XXXXXX") && truncate -s "$2M" "$image" &&
    mkfs.ext4 -q -m 0 -b 4096 -I 256 "$image" && mkdir -p "$1" &&
    mount -n -o loop,noinit_itable "$image" "$1" && rm "$image" && rmdir "$1/lost+found"
}"#;

/// Takes Pontoon's program, the text of `systemctl`, and optionally a folder with another dockerd.
/// The programs are mounted first, because they may be below a folder that is replaced.
const BOOT: &str = r#"
cd "$SERVER_DIR"
mkdir -p bin dockerd run/systemd/system ".$SERVER_DIR"
touch bin/pontoon
mount -n --bind -o ro "$1" bin/pontoon
printf %s "$2" >bin/systemctl
cat >bin/systemd-run <<'END'
#!/bin/sh
while [ "${1#-}" != "$1" ]; do shift; done
exec "$@"
END
chmod +x bin/systemctl bin/systemd-run
[ -z "$3" ] || mount -n --bind -o ro "$3" dockerd
ln -s run/docker.sock docker.sock
mount -n --rbind . ".$SERVER_DIR"
mount -n --rbind run /run
mount -n -t tmpfs -o mode=755 none /mnt
mount -n -t tmpfs -o mode=755 none /opt
for dir in /usr/sbin /usr/local; do
  mkdir -p /opt/.layers$dir/upper /opt/.layers$dir/work
  mount -n -t overlay -o lowerdir=$dir,upperdir=/opt/.layers$dir/upper,workdir=/opt/.layers$dir/work none $dir
done
disk /var/lib 512
cp -a /etc /var/lib/etc
cd /var/lib/etc
rm -rf docker pontoon containerd default/docker default/pontoon systemd/system
mkdir -p docker systemd/system
mount -n --bind . /etc
mount -n --make-rshared /
echo ready
exec cat
"#;

/// `PONTOON_E2E_DOCKERD` replaces both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dockerd {
    /// The machine's own: 20.10 on Debian 12.
    Installed,
    /// The one that `scripts/setup full` unpacks.
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Docker,
    Pontoon,
}

pub struct Server {
    /// The host's network and engine. Commands that run through it see the machine's files.
    pub host: Host,
    namespace: Namespace,
    lab: TestLab,
}

/// The process that holds the mount namespace. Until it is reaped, no other process gets its id.
struct Namespace(Child);

impl Drop for Namespace {
    fn drop(&mut self) {
        // This closes its standard input, which ends it.
        let _ = self.0.wait();
    }
}

impl Server {
    /// Builds a host on which no engine runs yet. Returns `None` if it has skipped the test.
    pub fn new(dockerd: Dockerd) -> Option<Self> {
        if skip_on_docker("migrate is Pontoon's") {
            return None;
        }
        let folder = match dockerd {
            Dockerd::Installed => dockerd::chosen_folder(),
            Dockerd::Current => Some(dockerd::folder()),
        };
        if folder
            .as_ref()
            .is_some_and(|folder| !folder.join("dockerd").exists())
        {
            lab::skip("a current dockerd is missing: scripts/setup full says why");
            return None;
        }
        let lab = TestLab::without_daemons(&[1]);
        let [host] = lab.hosts();
        let mut boot = host.command("unshare");
        boot.args(["--mount", "--propagation", "private", "sh", "-ec"])
            .args([&format!("{DISK}{BOOT}"), "boot"])
            .arg(binary().canonicalize().unwrap())
            .arg(include_str!("systemctl.sh"))
            .args(folder)
            .env("SERVER_DIR", host.dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut namespace = Namespace(boot.spawn().unwrap());
        let mut line = String::new();
        let mut output = BufReader::new(namespace.0.stdout.as_mut().unwrap());
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "cannot mount the server's folders");
        Some(Self {
            host,
            namespace,
            lab,
        })
    }

    /// Returns a command that runs on the server, without a time limit.
    pub fn command(&self, program: &str) -> Command {
        let dir = self.host.dir().display().to_string();
        let path = std::env::var("PATH").unwrap();
        let mut command = self.host.command("nsenter");
        command
            .arg(format!("--mount=/proc/{}/ns/mnt", self.namespace.0.id()))
            .args(["--", program])
            .env("PATH", format!("{dir}/bin:{dir}/dockerd:{path}"))
            .env("SERVER_DIR", dir)
            .env("SERVER_CGROUP", self.host.cgroup())
            .env_remove("DOCKER_HOST")
            .env_remove("DOCKER_CONTEXT")
            .stdin(Stdio::null());
        command
    }

    /// Mounts a new ext4 file system on a folder below `/mnt` or `/var/lib`, which it creates.
    pub fn add_disk(&self, folder: &str, megabytes: u32) {
        assert!(folder.starts_with("/mnt/") || folder.starts_with("/var/lib/"));
        self.ok(&format!("{DISK}; disk {folder} {megabytes}"));
    }

    /// Returns the path under which this process finds a file of the server. Links are resolved on
    /// the server: here, an absolute one would lead to the machine's files.
    pub fn path(&self, path: &str) -> PathBuf {
        let resolved = self.ok(&format!("realpath -m '{path}'"));
        format!("/proc/{}/root{resolved}", self.namespace.0.id()).into()
    }

    /// Starts dockerd with these settings as its `daemon.json`, and imports the image `busybox`.
    pub fn start_docker(&self, settings: &Value) {
        let mut settings = settings.clone();
        if let Some(backend) = dockerd::prepare_firewall_backend(&self.host) {
            settings["firewall-backend"] = backend.into();
        }
        fs::write(self.path("/etc/docker/daemon.json"), settings.to_string()).unwrap();
        self.ok("systemctl start docker");
        self.host.import_busybox().unwrap();
    }

    /// Returns the engine that answers on Docker's socket.
    pub fn engine(&self) -> Option<Engine> {
        let version = self.request("GET", "/version", &Value::Null).ok()?;
        let version: Value = serde_json::from_slice(&version).ok()?;
        if version["Version"].as_str()?.contains("pontoon") {
            Some(Engine::Pontoon)
        } else {
            Some(Engine::Docker)
        }
    }

    /// Sends a request to Docker's socket, and returns the body of a successful response.
    pub fn request(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Vec<u8>> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = UnixStream::connect(self.host.socket())?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        let head = response.windows(4).position(|bytes| bytes == b"\r\n\r\n");
        let body = response.split_off(head.map_or(0, |length| length + 4));
        let is_success = response.get("HTTP/1.0 ".len()) == Some(&b'2');
        anyhow::ensure!(is_success, "{}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    /// Sends a request that must succeed. It takes a fraction of the CLI's time.
    pub fn api(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.request(method, path, body);
        let response = response.unwrap_or_else(|error| panic!("{method} {path} {body}: {error}"));
        serde_json::from_slice(&response).unwrap_or_default()
    }

    pub fn get(&self, path: &str) -> Value {
        self.api("GET", path, &Value::Null)
    }

    /// See [`TestLab::assert_clean_except`].
    pub fn assert_clean_except(self, expected: impl Fn(&str) -> bool) {
        self.lab.assert_clean_except(expected);
    }
}

impl Shell for Server {
    fn sh(&self, line: &str) -> Output {
        let seconds = PATIENCE.as_secs().to_string();
        let mut command = self.command("timeout");
        command.args(["-s", "KILL", &seconds, "sh", "-c", line]);
        let output = command.output().unwrap();
        Output {
            status: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy_owned(output.stdout),
            stderr: String::from_utf8_lossy_owned(output.stderr),
        }
    }

    fn ok(&self, line: &str) -> String {
        let output = self.sh(line).ok();
        output.unwrap_or_else(|error| panic!("{line}: {error}"))
    }
}
