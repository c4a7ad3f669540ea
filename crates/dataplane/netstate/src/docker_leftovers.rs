//! Removes what keeps a VNI busy after dockerd has ended.

use std::fs;
use std::path::Path;

use crate::error::Error;
use crate::netlink::{Protocol, Socket};
use crate::netns::{is_namespace, unmount};
use crate::rtnetlink::link;

/// Removes dockerd's named namespaces, and its VXLAN devices on the host. A device is on the host for a moment when dockerd
/// creates or deletes it, and stays there if dockerd is killed then.
pub fn remove_docker_leftovers(netns_dir: &Path) -> Result<(), Error> {
    let files = fs::read_dir(netns_dir).into_iter().flatten().flatten();
    for file in files.map(|entry| entry.path()).filter(|f| is_namespace(f)) {
        let removed = unmount(&file).and_then(|()| fs::remove_file(&file));
        removed.map_err(|e| Error::new(format!("cannot remove {}", file.display()), e))?;
    }
    let unreadable = |errno| Error::new("cannot read links", errno);
    let mut socket = Socket::open(Protocol::Route).map_err(unreadable)?;
    let links = socket.dump(link::dump()).map_err(|e| unreadable(e.errno))?;
    for found in links.iter().filter_map(|(_, body)| link::parse(body)) {
        // The rest of the name is the beginning of the network's id.
        let prefix = format!("vx-{:06x}-", found.vxlan.vni);
        if found.kind == "vxlan" && found.name.starts_with(&prefix) {
            let deleted = socket.request(link::delete(found.index));
            deleted.map_err(|e| Error::new(format!("cannot delete {}", found.name), e.errno))?;
        }
    }
    Ok(())
}
