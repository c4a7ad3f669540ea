//! Containers on a host that systemd manages: each has a scope.

use std::io;
use std::path::Path;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};
use serde_json::{Value, json};
use subprocess::systemctl;

pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// crun reaches systemd only through D-Bus, which a small system may lack.
pub(crate) fn has_bus() -> bool {
    // A stopped bus leaves its socket file, and a hanging one must not block us.
    let connect = || {
        let socket = socket_with(
            AddressFamily::UNIX,
            SocketType::STREAM,
            SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
            None,
        )?;
        rustix::net::connect(socket, &SocketAddrUnix::new("/run/dbus/system_bus_socket")?)
    };
    connect().is_ok()
}

/// Whether a cgroup parent is the name of a slice, and not a path.
pub fn is_slice(parent: &str) -> bool {
    parent.ends_with(".slice") && !parent.contains('/')
}

/// The cgroup of a slice. A dash in its name means a parent: `a-b.slice` is in `a.slice`.
pub(crate) fn slice_path(slice: &str) -> String {
    let name = slice.trim_suffix(".slice");
    if name == "-" {
        return String::new();
    }
    let ends = name.match_indices('-').map(|(at, _)| at);
    let ends = ends.chain([name.len()]);
    ends.map(|end| format!("/{}.slice", &name[..end])).collect()
}

/// Has the runtime ask systemd for the scope `docker-<id>.scope`, the name that monitoring tools look
/// for. If the host shuts down while no daemon runs, systemd stops it with this signal and grace period.
pub(crate) fn put_in_scope(spec: &mut Value, slice: &str, id: &str, signal: i32, seconds: i64) {
    spec["linux"]["cgroupsPath"] = json!(format!("{slice}:docker:{id}"));
    let mut set = |name: &str, value: String| {
        spec["annotations"][format!("org.systemd.property.{name}")] = json!(value);
    };
    set("KillSignal", format!("int32 {signal}"));
    // To systemd, 0 is no limit.
    if seconds >= 0 {
        let micros = seconds.max(1).saturating_mul(1_000_000);
        set("TimeoutStopUSec", format!("uint64 {micros}"));
    }
}

/// Removes the CPU quota of a container's scope. crun removes only that of its own group below it.
pub(crate) async fn remove_cpu_quota(id: &str) -> io::Result<()> {
    systemctl::set_property(&format!("docker-{id}.scope"), "CPUQuota=").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashes_in_a_slices_name_are_parents() {
        assert_eq!(slice_path("a.slice"), "/a.slice");
        assert_eq!(slice_path("a-b-c.slice"), "/a.slice/a-b.slice/a-b-c.slice");
        assert_eq!(slice_path("-.slice"), "");
    }
}
