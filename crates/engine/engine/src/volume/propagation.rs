//! Checks that the host's mounts can propagate as a container's binds ask.

use std::path::Path;

use engine_types::container::{HostConfig, MountPoint};
use engine_types::{Error, Result};

use crate::error::Doing;
use crate::model::mount::ContainerMount;
use crate::volume::mount_request::destination;

/// Fails if a `shared` or `slave` bind would silently propagate nothing. The errors are Docker's.
pub(crate) fn check_propagation(mounts: &[ContainerMount], host: &HostConfig) -> Result<()> {
    for point in mounts.iter().map(|mounted| &mounted.point) {
        let wants_shared = point.propagation.ends_with("shared");
        let wants_slave = point.propagation.ends_with("slave") && is_requested(point, host);
        if !wants_shared && !wants_slave {
            continue;
        }
        let source = disk::resolve(Path::new(&point.source));
        let mut table = disk::mounts("/proc/self").doing("read the host's mounts")?;
        table.retain(|mount| source.starts_with(&mount.point));
        let Some(mount) = table.iter().max_by_key(|mount| &mount.point) else {
            continue;
        };
        if mount.is_shared || (wants_slave && mount.is_slave) {
            continue;
        }
        let kind = if wants_shared {
            "shared"
        } else {
            "shared or slave"
        };
        let at = mount.point.display();
        return Err(Error::system(format!(
            "path {} is mounted on {at} but it is not a {kind} mount: run mount --make-rshared {at}",
            point.source
        )));
    }
    Ok(())
}

/// Whether the user has chosen `slave`. A bind of the data root gets it by default, and works without it.
fn is_requested(point: &MountPoint, host: &HostConfig) -> bool {
    let mut mounts = host.mounts.iter().flatten();
    let own =
        mounts.find(|mount| destination(&mount.target).is_ok_and(|at| at == point.destination));
    match own.and_then(|mount| mount.bind_options.as_ref()) {
        Some(options) => !options.propagation.is_empty(),
        None => point.mode.contains("slave"),
    }
}
