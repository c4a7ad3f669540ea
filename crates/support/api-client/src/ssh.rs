//! Reaches another host with the system's `ssh`.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net;

use tokio::io::Join;
use tokio::net::UnixStream;
use tokio::process::Command;

/// Returns the arguments of `ssh` up to the command, for `[ssh://][USER@]HOST[:PORT]`.
pub fn arguments(host: &str, options: &[String]) -> Vec<String> {
    let (destination, port) = split_port(host);
    // For each option, the first value counts.
    let mut arguments =
        Vec::from(["-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes"].map(String::from));
    arguments.extend(port.map(|port| format!("-p{port}")));
    arguments.extend_from_slice(options);
    arguments.extend(
        [
            "-oConnectTimeout=20",
            "-oServerAliveInterval=15",
            "--",
            &destination,
        ]
        .map(String::from),
    );
    arguments
}

/// Connects to the daemon of a host. `ssh` prints its own errors, and ends with the connection.
pub(crate) fn connect(host: &str) -> io::Result<Join<UnixStream, UnixStream>> {
    let pair = || {
        let (ours, theirs) = net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        io::Result::Ok((UnixStream::from_std(ours)?, OwnedFd::from(theirs)))
    };
    let (input, stdin) = pair()?;
    let (output, stdout) = pair()?;
    let mut ssh = Command::new("ssh");
    ssh.args(arguments(host, &[])).arg("pontoon dial-stdio");
    let mut ssh = ssh.stdin(stdin).stdout(stdout).kill_on_drop(true).spawn()?;
    tokio::spawn(async move { ssh.wait().await });
    Ok(tokio::io::join(output, input))
}

/// ssh takes a port only in a URL, and there no IPv6 address.
fn split_port(text: &str) -> (String, Option<u16>) {
    let text = text.trim_prefix("ssh://").trim_end_matches('/');
    let (user, address) = text.split_at(text.rfind('@').map_or(0, |at| at + 1));
    // ssh reports an invalid host itself.
    let (host, port) = host_port::split_typed(address).unwrap_or((address, None));
    (format!("{user}{host}"), port)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_port_is_told_from_an_ipv6_address() {
        for (host, destination, port) in [
            ("ssh://a/", "a", None),
            ("u@a:22", "u@a", Some(22)),
            ("u@fd00::1", "u@fd00::1", None),
            ("ssh://u@[fd00::1]", "u@fd00::1", None),
            ("[fd00::1]:22", "fd00::1", Some(22)),
        ] {
            assert_eq!(super::split_port(host), (destination.into(), port));
        }
    }
}
