//! Containers on a host that systemd manages: each has a scope, and its conmon has another.

use std::path::Path;

use serde_json::{Value, json};
use tokio::process::Command;

use super::programs::find_program;

pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether a cgroup parent is the name of a slice, and not a path.
pub fn is_slice(parent: &str) -> bool {
    parent.ends_with(".slice") && !parent.contains('/')
}

/// The cgroup of a slice. A dash in its name means a parent: `a-b.slice` is in `a.slice`.
pub(crate) fn slice_path(slice: &str) -> String {
    let name = slice.strip_suffix(".slice").unwrap_or(slice);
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

/// A command that runs `program` outside the daemon's unit, where there is one. The scope ends with
/// the program, and a shutdown does not stop it.
pub(crate) fn scoped_command(program: &Path, description: &str) -> Command {
    let Some(run) = is_booted().then(|| find_program("systemd-run")).flatten() else {
        return Command::new(program);
    };
    let mut command = Command::new(run);
    command
        .args(["--scope", "--quiet", "--collect"])
        .arg("--property=DefaultDependencies=no")
        .arg(format!("--description={description}"))
        .arg(program);
    command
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
