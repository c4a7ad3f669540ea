//! Reads and writes the settings of a network namespace: files below `/proc/sys/net`, and offloads of links.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::ethtool::Offload;
use crate::namespaces::Namespace;
use crate::netns::within;

fn parts(key: &str) -> Vec<&str> {
    let separator = if key.contains('/') { '/' } else { '.' };
    key.split(separator).collect()
}

/// The file of a sysctl. `None` if the key is not below `net`.
pub fn path(key: &str) -> Option<PathBuf> {
    let parts = parts(key);
    let safe = parts.first() == Some(&"net") && !parts.iter().any(|p| p.is_empty() || *p == "..");
    safe.then(|| ["/proc/sys"].iter().chain(&parts).collect())
}

/// The link that a setting is for, which must exist before the setting can be written.
pub fn link_of(key: &str) -> Option<&str> {
    match parts(key)[..] {
        [
            "net",
            "ipv4" | "ipv6",
            "conf" | "neigh",
            "all" | "default",
            ..,
        ] => None,
        ["net", "ipv4" | "ipv6", "conf" | "neigh", link, _, ..] | ["ethtool", link, ..] => {
            Some(link)
        }
        _ => None,
    }
}

/// Compares two values. Tabs and spaces are the same to the kernel.
pub fn is_same_value(a: &str, b: &str) -> bool {
    a.split_whitespace().eq(b.split_whitespace())
}

/// Parses a key of the form `ethtool/LINK/FEATURE`, where the feature is the name of an [`Offload`].
fn offload(key: &str) -> Option<(&str, Offload)> {
    let (link, name) = key.strip_prefix("ethtool/")?.rsplit_once('/')?;
    let offload = Offload::ALL.into_iter().find(|o| o.name() == name)?;
    Some((link, offload))
}

/// Reads a setting in the calling thread's namespace.
pub fn read(key: &str) -> io::Result<String> {
    if let Some((link, offload)) = offload(key) {
        let on = offload.is_on(link)?;
        return Ok(if on { "on" } else { "off" }.to_owned());
    }
    let path = path(key).ok_or(io::ErrorKind::InvalidInput)?;
    match read_file(&path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Ok(value_without_ipv6(&path).ok_or(error)?.to_owned()),
    }
}

/// Reads a file below `/proc`.
///
/// A procfs caches each name below `sys/net` once for every network namespace, all in one hash chain. With a thousand namespaces, a
/// lookup takes 0.3 ms. So reads go to a procfs of our own that is replaced now and then, if the kernel gives us one.
fn read_file(path: &Path) -> io::Result<String> {
    const READS_OF_SHARED_PROCFS: u64 = 64;
    const READS_OF_ONE_PROCFS: u64 = 512;
    static OWN: Mutex<(u64, Option<OwnedFd>)> = Mutex::new((0, None));
    let (reads, own) = &mut *OWN.lock();
    *reads += 1;
    if *reads % READS_OF_ONE_PROCFS == READS_OF_SHARED_PROCFS {
        *own = new_procfs().ok();
    }
    let (Some(own), Ok(inside)) = (own, path.strip_prefix("/proc")) else {
        return fs::read_to_string(path);
    };
    let file = openat(own, inside, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    io::read_to_string(fs::File::from(file))
}

/// It is not mounted anywhere.
fn new_procfs() -> io::Result<OwnedFd> {
    let procfs = fsopen("proc", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&procfs)?;
    Ok(fsmount(
        &procfs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::MOUNT_ATTR_RDONLY,
    )?)
}

/// The effective value of an IPv6 setting on a link that has no IPv6 settings.
///
/// That happens if the kernel was started without IPv6, or if the link's MTU is below 1280.
fn value_without_ipv6(path: &Path) -> Option<&'static str> {
    let setting = path.strip_prefix("/proc/sys/net/ipv6/conf").ok()?;
    let link = setting.parent()?;
    let has = |family: &str| {
        Path::new("/proc/sys/net")
            .join(family)
            .join("conf")
            .join(link)
            .exists()
    };
    let without_ipv6 = has("ipv4") && !has("ipv6");
    without_ipv6.then_some(if setting.ends_with("disable_ipv6") {
        "1"
    } else {
        "0"
    })
}

/// Writes a setting in the calling thread's namespace, unless it has that value already.
pub fn write(key: &str, value: &str) -> io::Result<()> {
    if is_same_value(&read(key)?, value) {
        return Ok(());
    }
    if let Some((link, offload)) = offload(key) {
        return offload.set(link, value == "on");
    }
    let path = path(key).ok_or(io::ErrorKind::InvalidInput)?;
    fs::write(path, value)
}

/// Reads settings of a namespace. The result has `None` for each that does not exist.
pub fn read_all(namespace: &Namespace, keys: &[&str]) -> io::Result<Vec<Option<String>>> {
    within(namespace.fd(), || {
        keys.iter().map(|key| read(key).ok()).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_below_net_are_accepted() {
        let at = |key: &str| path(key).map(|p| p.display().to_string());
        assert_eq!(
            at("net.ipv4.ip_forward").as_deref(),
            Some("/proc/sys/net/ipv4/ip_forward")
        );
        assert_eq!(
            at("net/ipv4/conf/eth0.5/forwarding").as_deref(),
            Some("/proc/sys/net/ipv4/conf/eth0.5/forwarding")
        );
        assert_eq!(at("kernel.panic"), None);
        assert_eq!(at("net/../kernel/panic"), None);
    }

    #[test]
    fn recognises_settings_of_links() {
        assert_eq!(link_of("net.ipv6.conf.eth0.disable_ipv6"), Some("eth0"));
        assert_eq!(link_of("net/ipv4/conf/eth0.5/rp_filter"), Some("eth0.5"));
        assert_eq!(link_of("net.ipv6.conf.default.disable_ipv6"), None);
        assert_eq!(link_of("net.ipv4.ip_forward"), None);
        assert_eq!(link_of("ethtool/vxlan0/tx-checksumming"), Some("vxlan0"));
    }
}
