//! Opens the sockets that `--host` names: unix sockets, TCP, and sockets passed on by systemd.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};
use tokio::net::{TcpListener, UnixListener};

/// How long to wait for a previous daemon to exit: a killed process keeps its sockets and locks until its last thread has left
/// the kernel.
pub const EXIT_GRACE: Duration = Duration::from_secs(2);

pub enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener),
}

/// Completes the value of a `--host` flag with dockerd's defaults for scheme and address, and with this port.
pub fn complete(host: &str, default_port: u16) -> Result<String> {
    let host = host.trim();
    let (scheme, address) = match host.split_once("://") {
        Some(parts) => parts,
        None if host.is_empty() => ("unix", ""),
        None => ("tcp", host),
    };
    match scheme {
        "unix" if address.is_empty() => Ok("unix:///var/run/docker.sock".into()),
        "unix" | "fd" => Ok(host.into()),
        "tcp" if address.contains('/') => {
            bail!("invalid bind address ({host}): should not contain a path element")
        }
        "tcp" => {
            let (name, port) = host_port::split_optional(address)
                .map_err(|error| anyhow!("invalid bind address ({host}): {error}"))?;
            let name = if name.is_empty() { "127.0.0.1" } else { name };
            match port.unwrap_or(default_port) {
                0 => bail!("invalid bind address ({host}): invalid port: 0"),
                port => Ok(format!("tcp://{}", host_port::join(name, port))),
            }
        }
        other => bail!("invalid bind address ({host}): unsupported proto '{other}'"),
    }
}

/// Opens the sockets of the completed `--host` flags, and takes over those that running containers have mounted.
pub async fn listen_all(hosts: &[String], group: &str, exec_root: &Path) -> Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    let mut known = BTreeSet::new();
    let mut held = engine::held_sockets(exec_root);
    // systemd's sockets come first.
    if hosts.iter().any(|host| host.starts_with("fd://")) {
        listeners = from_systemd()?;
    }
    for socket in unix_sockets(&listeners)? {
        known.insert(rustix::fs::fstat(&socket)?.st_ino);
    }
    held.retain(|socket| rustix::fs::fstat(socket).is_ok_and(|stat| known.insert(stat.st_ino)));
    for socket in held {
        socket.set_nonblocking(true)?;
        listeners.push(Listener::Unix(UnixListener::from_std(socket)?));
    }
    for host in hosts {
        let open = unix_sockets(&listeners)?;
        listeners.extend(listen(host, group, &open).await?);
    }
    Ok(listeners)
}

/// Opens further sockets. One that is open already, because a container has mounted it, is taken
/// out of `listeners`.
pub async fn listen_apart(
    hosts: &[String],
    group: &str,
    listeners: &mut Vec<Listener>,
) -> Result<Vec<Listener>> {
    let mut apart = Vec::new();
    for host in hosts {
        apart.extend(listen(host, group, &unix_sockets(listeners)?).await?);
        let path = host.trim_start_matches("unix://");
        apart.extend(listeners.extract_if(.., |listener| {
            let sockets = unix_sockets(std::slice::from_ref(listener)).unwrap_or_default();
            sockets.iter().any(|socket| is_at(socket, path))
        }));
    }
    Ok(apart)
}

pub async fn metrics(address: Option<&str>) -> Result<Option<TcpListener>> {
    let Some(address) = address else {
        return Ok(None);
    };
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot serve metrics at {address}"))?;
    Ok(Some(listener))
}

pub fn unix_sockets(listeners: &[Listener]) -> Result<Vec<Arc<net::UnixListener>>> {
    let mut sockets = Vec::new();
    for listener in listeners {
        if let Listener::Unix(listener) = listener {
            sockets.push(Arc::new(listener.as_fd().try_clone_to_owned()?.into()));
        }
    }
    Ok(sockets)
}

/// Removes the files of the daemon's own sockets, except those that containers have mounted.
pub fn remove_files(hosts: &[String], exec_root: &Path) {
    // The settings may also name a socket of systemd's, which would not create the file again.
    if hosts.iter().any(|host| host.starts_with("fd://")) {
        return;
    }
    let held = engine::held_sockets(exec_root);
    for path in hosts.iter().filter_map(|host| host.strip_prefix("unix://")) {
        if !held.iter().any(|socket| is_at(socket, path)) {
            let _ = std::fs::remove_file(path);
        }
    }
}

fn is_at(socket: &net::UnixListener, path: &str) -> bool {
    let path = Path::new(path).canonicalize();
    path.is_ok_and(|path| engine::socket_path(socket) == Some(path))
}

/// Opens a socket, unless it is among those that are `open`.
pub async fn listen(
    host: &str,
    group: &str,
    open: &[Arc<net::UnixListener>],
) -> Result<Option<Listener>> {
    match host.split_once("://") {
        Some(("unix", path)) => {
            if open.iter().any(|socket| is_at(socket, path)) && is_listening(Path::new(path)) {
                restrict(Path::new(path), group)?;
                return Ok(None);
            }
            Ok(Some(Listener::Unix(unix(Path::new(path), group).await?)))
        }
        Some(("tcp", address)) => {
            let listener = TcpListener::bind(address)
                .await
                .with_context(|| format!("failed to listen on {host}"))?;
            Ok(Some(Listener::Tcp(listener)))
        }
        Some(("fd", _)) => Ok(None),
        _ => bail!("unable to parse host \"{host}\""),
    }
}

/// Replaces the socket file of a daemon that has exited, but not of one that still answers.
async fn unix(path: &Path, group: &str) -> Result<UnixListener> {
    let begin = Instant::now();
    while is_listening(path) {
        if begin.elapsed() > EXIT_GRACE {
            bail!(
                "another daemon listens on {}: stop it, or use another --host",
                path.display()
            );
        }
        tokio::time::sleep(EXIT_GRACE / 40).await;
    }
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            return Err(e).with_context(|| format!("cannot replace {}", path.display()));
        }
        _ => {}
    }
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    let listener = UnixListener::bind(path)
        .with_context(|| format!("failed to listen on {}", path.display()))?;
    restrict(path, group)?;
    Ok(listener)
}

/// Does not wait if the backlog is full.
fn is_listening(path: &Path) -> bool {
    let connect = || {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        rustix::net::connect(socket, &SocketAddrUnix::new(path)?)
    };
    matches!(connect(), Ok(()) | Err(rustix::io::Errno::AGAIN))
}

/// Whoever can use the socket has root access to the host: allows only the group.
fn restrict(path: &Path, group: &str) -> Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    match group_id(group)? {
        Some(gid) => chown(path, Some(0), Some(gid))
            .with_context(|| format!("cannot give {} to group {group}", path.display()))?,
        None => tracing::debug!(
            group,
            "group does not exist: only root can use the API socket"
        ),
    }
    Ok(())
}

fn group_id(name: &str) -> Result<Option<u32>> {
    if let Ok(gid) = name.parse() {
        return Ok(Some(gid));
    }
    let text = disk::read_text("/etc/group").context("cannot read /etc/group")?;
    let row = text.lines().find(|l| l.split(':').next() == Some(name));
    Ok(row
        .and_then(|l| l.split(':').nth(2))
        .and_then(|gid| gid.parse().ok()))
}

/// Takes over sockets from systemd (socket activation).
pub fn from_systemd() -> Result<Vec<Listener>> {
    let mut fds = listenfd::ListenFd::from_env();
    let mut listeners = Vec::new();
    for i in 0..fds.len() {
        if let Ok(Some(listener)) = fds.take_unix_listener(i) {
            listener.set_nonblocking(true)?;
            listeners.push(Listener::Unix(UnixListener::from_std(listener)?));
        } else if let Ok(Some(listener)) = fds.take_tcp_listener(i) {
            listener.set_nonblocking(true)?;
            listeners.push(Listener::Tcp(TcpListener::from_std(listener)?));
        }
    }
    if listeners.is_empty() {
        bail!(
            "no sockets found via socket activation: make sure the service was started by systemd"
        );
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    use super::complete;

    #[test]
    fn completes_hosts_like_dockerd() {
        for (given, full) in [
            ("", "unix:///var/run/docker.sock"),
            ("unix://", "unix:///var/run/docker.sock"),
            ("unix:///x", "unix:///x"),
            ("fd://", "fd://"),
            ("0.0.0.0:2375", "tcp://0.0.0.0:2375"),
            ("tcp://0.0.0.0", "tcp://0.0.0.0:2375"),
            (":2375", "tcp://127.0.0.1:2375"),
            ("tcp://", "tcp://127.0.0.1:2375"),
            ("tcp://[::1]", "tcp://[::1]:2375"),
            ("[::]:99", "tcp://[::]:99"),
        ] {
            assert_eq!(complete(given, 2375).unwrap(), full, "{given}");
        }
        for wrong in [
            "npipe:////./pipe/x",
            "/var/run/docker.sock",
            "tcp://1.2.3.4:0",
            "tcp://1.2.3.4:x",
            "tcp://::1",
        ] {
            let error = complete(wrong, 2375).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("invalid bind address ({wrong})")),
                "{error}"
            );
        }
    }
}
