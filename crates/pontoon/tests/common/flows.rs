//! The server and the clients of `flows.py`, in containers and on hosts.

use std::collections::BTreeSet;
use std::path::Path;

use lab::Host;

use super::Shell as _;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/common/flows.py");

pub fn flows(arguments: &str) -> String {
    format!("/usr/bin/python3 -Su {SCRIPT} {arguments}")
}

/// Returns the options that give a container the machine's programs, and these paths.
pub fn mounts(more: &[&str]) -> String {
    // `docker service update` sorts the mounts, and another order would replace the tasks.
    let paths = BTreeSet::from_iter(["/lib", "/lib64", "/usr", SCRIPT].iter().chain(more));
    let present = paths.iter().filter(|path| Path::new(path).exists());
    present
        .map(|path| format!(" --mount type=bind,src={path},dst={path},ro"))
        .collect()
}

/// Returns a line that runs a command like a program of the container with this process, also while the daemon is away. Only in the
/// container's cgroup are sockets balanced.
pub fn inside(pid: &str, command: &str) -> String {
    let cgroup = format!("$(findmnt -nft cgroup2 -o TARGET)$(sed -n s/^0:://p /proc/{pid}/cgroup)");
    format!("sh -c 'echo $$ >{cgroup}/cgroup.procs && exec nsenter -t {pid} -n {command}'")
}

/// Asks each `KIND=HOST:PORT` once, from the host or from the container with this process. An answer is the server's host name and
/// the client's address, or `closed`.
pub fn reach(host: &Host, pid: Option<&str>, targets: &[String]) -> Vec<String> {
    let command = flows(&format!("reach {}", targets.join(" ")));
    let line = pid.map_or(command.clone(), |pid| inside(pid, &command));
    host.ok(&line).lines().map(str::to_owned).collect()
}
