//! Allows one daemon per data root, exec root and network namespace.
//!
//! Two daemons in one place would take each other's links, rules and namespaces for leftovers of an earlier run, and remove them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use engine::OtherDaemon;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::Pid;
use stand_in::follower;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tracing::warn;

use crate::listen::EXIT_GRACE;

/// Locks the directories until it is dropped, and the network namespace until the process ends.
pub struct InstanceLock {
    directories: Vec<File>,
    networks: follower::Lock,
}

impl InstanceLock {
    /// Waits a moment for a previous daemon to exit. `mark` is the name that marks this daemon's objects in the kernel.
    pub async fn acquire(mark: &str, data_root: &Path, exec_root: &Path) -> Result<Self> {
        let lock = with_grace(async || Self::try_acquire(mark, data_root, exec_root).await).await?;
        with_grace(async || lock.networks.take_from_follower()).await?;
        Ok(lock)
    }

    async fn try_acquire(mark: &str, data_root: &Path, exec_root: &Path) -> Result<Self> {
        let roots: BTreeSet<_> = [data_root.canonicalize()?, exec_root.canonicalize()?].into();
        let mut locked = Vec::new();
        for root in roots {
            locked.push(lock_directory(&root)?.with_context(|| {
                format!(
                    "another daemon uses {}: a second one needs its own --data-root and --exec-root",
                    root.display()
                )
            })?);
        }
        let networks = follower::Lock::open(exec_root)
            .with_context(|| format!("cannot write to {}", exec_root.display()))?;
        lock_namespace(mark, data_root).await?;
        Ok(Self {
            directories: locked,
            networks,
        })
    }

    /// Returns whether this daemon may attach load-balancing programs to the cgroup. It may not if a daemon of another network
    /// namespace already has its own there.
    pub fn lock_cgroup(&mut self, cgroup: &Path) -> bool {
        let created = std::fs::create_dir_all(cgroup).map_err(anyhow::Error::from);
        match created.and_then(|()| lock_directory(cgroup)) {
            Ok(Some(directory)) => self.directories.push(directory),
            Ok(None) => {
                warn!(
                    cgroup = %cgroup.display(),
                    "another daemon balances the connections of this cgroup: falling back to routes for load balancing; \
                     to avoid that, set another --cgroup-parent"
                );
                return false;
            }
            // The same error will show, with more detail, when the programs are attached.
            Err(_) => {}
        }
        true
    }
}

/// Repeats an attempt for as long as a previous process may take to exit.
pub async fn with_grace<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begin.elapsed() < EXIT_GRACE => tokio::time::sleep(EXIT_GRACE / 40).await,
            result => return result,
        }
    }
}

/// Returns `None` if another process holds the lock.
fn lock_directory(path: &Path) -> Result<Option<File>> {
    let directory = File::open(path)?;
    // Other errors are ignored: some network file systems have no locks.
    let locked = flock(&directory, FlockOperation::NonBlockingLockExclusive);
    Ok((locked != Err(Errno::WOULDBLOCK)).then_some(directory))
}

/// Binds an abstract socket, whose name is unique in the network namespace and free again when the process ends. It tells whoever
/// connects the data root of this daemon.
pub async fn lock_namespace(mark: &str, data_root: &Path) -> Result<()> {
    let name = SocketAddr::from_abstract_name(mark)?;
    let listener = match net::UnixListener::bind_addr(&name) {
        Ok(listener) => listener,
        Err(error) if error.kind() == ErrorKind::AddrInUse => return check_owner(&name).await,
        Err(error) => return Err(error).context("cannot lock the network namespace"),
    };
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let data_root = data_root.display().to_string();
    boxed::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((mut client, _)) => drop(client.write_all(data_root.as_bytes()).await),
                // Out of file descriptors, perhaps: keep the socket, and so the lock.
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    });
    Ok(())
}

/// Fails if the socket that locks the network namespace belongs to another daemon. One that is not root's cannot be a daemon's, and
/// must not keep this one from starting.
async fn check_owner(name: &SocketAddr) -> Result<()> {
    let stream = net::UnixStream::connect_addr(name)?;
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    let peer = stream.peer_cred()?;
    if peer.uid() != 0 {
        warn!(
            uid = peer.uid(),
            "cannot lock the network namespace: an unprivileged program holds the daemon's lock socket"
        );
        return Ok(());
    }
    let mut data_root = String::new();
    // A suspended daemon does not answer.
    let read = stream.read_to_string(&mut data_root);
    let _ = tokio::time::timeout(Duration::from_secs(1), read).await;
    bail!(
        "another daemon has this network namespace (process {}, data root {data_root}): each would remove the other's links and \
         rules. Stop it, or start this one in its own network namespace",
        peer.pid().unwrap_or_default()
    );
}

/// Whether a daemon has locked this network namespace.
pub fn is_daemon_running(mark: &str) -> bool {
    daemon_process(mark).is_some()
}

fn daemon_process(mark: &str) -> Option<Pid> {
    let stream = net::UnixStream::connect_addr(&SocketAddr::from_abstract_name(mark).ok()?).ok()?;
    let owner = rustix::net::sockopt::socket_peercred(stream).ok()?;
    owner.uid.is_root().then_some(owner.pid)
}

/// Returns the flags of the `pontoon daemon` that has locked this network namespace.
pub fn daemon_flags(mark: &str) -> Option<Vec<String>> {
    let pid = daemon_process(mark)?.as_raw_pid();
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split_terminator('\0').map(str::to_owned);
    words.find(|word| word == "daemon")?;
    Some(words.collect())
}

/// Fails if Docker's own daemon runs in this network namespace.
pub fn check_dockerd() -> Result<()> {
    match find_program("dockerd")? {
        None => Ok(()),
        Some(process) => bail!(
            "Docker's daemon runs in this network namespace (process {process}), and both would give out the same addresses: stop it \
             first (systemctl stop docker.socket docker)"
        ),
    }
}

/// Finds another program than this one in this network namespace, by the name of its file. Returns its process id.
pub fn find_program(name: &str) -> Result<Option<String>> {
    let file = |process: &Path, name| std::fs::read_link(process.join(name)).unwrap_or_default();
    let own = file(Path::new("/proc/self"), "exe");
    let here = file(Path::new("/proc/self"), "ns/net");
    for process in std::fs::read_dir("/proc")?.flatten() {
        let program = file(&process.path(), "exe");
        let program = program.to_string_lossy();
        // This program may have the same name. The kernel marks that of one which was upgraded since.
        let path = Path::new(program.trim_end_matches(" (deleted)"));
        let found = path.file_name().is_some_and(|file| file == name);
        if found
            && *program != own.to_string_lossy()
            && file(&process.path(), "ns/net") == here
            && is_main_process(&process.path())
        {
            return Ok(Some(process.file_name().display().to_string()));
        }
    }
    Ok(None)
}

/// Whether the process exists and is no helper. dockerd starts its helpers as `/proc/self/exe`, which
/// the kernel names `exe`. They lack the daemon's flags, and can outlive it.
fn is_main_process(process: &Path) -> bool {
    std::fs::read(process.join("comm")).is_ok_and(|name| name != b"exe\n")
}

/// Fails if containers of a stopped daemon still run in this network namespace: starting here would cut them off.
pub fn check_other_containers(data_root: &Path, exec_root: &Path) -> Result<()> {
    match OtherDaemon::find(data_root, exec_root) {
        None => Ok(()),
        Some(other) => bail!(
            "containers of another daemon run in this network namespace (process {}, --data-root {} --exec-root {}) and would \
             lose their network: start that daemon and stop them first",
            other.pid,
            other.data_root.display(),
            other.exec_root.display()
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::process::{Command, Stdio};

    use super::find_program;

    #[test]
    fn a_daemon_is_found_but_not_its_helper() {
        let dir = tempfile::tempdir().unwrap();
        let name = format!("daemon{}", std::process::id());
        let program = dir.path().join(&name);
        // If this process wrote the file, another test's fork could cause ETXTBSY.
        let copied = Command::new("cp").arg("/bin/sh").arg(&program).status();
        assert!(copied.unwrap().success());
        let mut child = Command::new(program)
            .args(["-c", "echo; read x; exec /proc/self/exe -c 'echo; read x'"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        let mut output = child.stdout.take().unwrap();
        for expected in [Some(child.id().to_string()), None] {
            output.read_exact(&mut [0]).unwrap();
            assert_eq!(find_program(&name).unwrap(), expected);
            input.write_all(b"\n").unwrap();
        }
        assert!(child.wait().unwrap().success());
    }
}
