//! Volumes with a file system of their own: `docker volume create -o type=nfs -o o=addr=nas,rw -o device=:/share`.
//!
//! The file system is mounted on the volume's folder while a container with the volume is running. [`open`] may have to wait
//! for a server. It does not change anything on the host: the file system appears with [`attach`].

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::path::Path;

use engine_types::{Error, Result};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags,
};

use crate::error::Doing;
use crate::files::dockers_view;
use crate::volume::bind_disks::check_source;
use crate::volume::used::UsedStorage;

/// The options `type`, `device`, `o` and `size`.
pub(crate) type DeviceOptions = BTreeMap<String, String>;

/// Words in `o` that set or clear a flag of the mount. `ro` and `rw` are options of the file system, too.
const FLAGS: &[(&str, MountFlags, bool)] = &[
    ("ro", MountFlags::RDONLY, true),
    ("rw", MountFlags::RDONLY, false),
    ("nosuid", MountFlags::NOSUID, true),
    ("suid", MountFlags::NOSUID, false),
    ("nodev", MountFlags::NODEV, true),
    ("dev", MountFlags::NODEV, false),
    ("noexec", MountFlags::NOEXEC, true),
    ("exec", MountFlags::NOEXEC, false),
    ("noatime", MountFlags::NOATIME, true),
    ("atime", MountFlags::NOATIME, false),
    ("nodiratime", MountFlags::NODIRATIME, true),
    ("diratime", MountFlags::NODIRATIME, false),
    ("relatime", MountFlags::RELATIME, true),
    ("norelatime", MountFlags::RELATIME, false),
    ("strictatime", MountFlags::STRICTATIME, true),
    ("nostrictatime", MountFlags::STRICTATIME, false),
];

const PROPAGATIONS: &[(&str, MountPropagationFlags)] = &[
    ("private", MountPropagationFlags::PRIVATE),
    ("shared", MountPropagationFlags::SHARED),
    ("slave", MountPropagationFlags::DOWNSTREAM),
    ("unbindable", MountPropagationFlags::UNBINDABLE),
];

/// Checks options, with Docker's errors.
pub(crate) fn check(options: &DeviceOptions) -> Result<()> {
    for option in options.keys() {
        match option.as_str() {
            "type" | "device" | "o" => {}
            "size" => {
                return Err(Error::invalid(
                    "quota size requested but no quota support: for tmpfs it is a part of o (size=…)",
                ));
            }
            other => return Err(Error::invalid(format!("invalid option: {other:?}"))),
        }
    }
    let missing = ["device", "type"]
        .into_iter()
        .find(|o| !options.contains_key(*o));
    if let Some(option) = missing.filter(|_| !options.is_empty()) {
        let text = format!("missing required option: {option:?}");
        return Err(Error::invalid(text));
    }
    if cifs_server(options).is_some_and(|server| server.contains(':') && !server.ends_with(']')) {
        let text = "port not allowed in CIFS device URL, include 'port' in 'o='";
        return Err(Error::invalid(text));
    }
    Ok(())
}

/// The host in `//host/share`.
fn cifs_server(options: &DeviceOptions) -> Option<&str> {
    options.get("type").filter(|kind| *kind == "cifs")?;
    let share = options.get("device")?.strip_prefix("//")?;
    share.split('/').next()
}

/// A mounted file system that has no place in the host's file tree yet. Dropping it unmounts it.
pub(crate) struct Detached {
    tree: OwnedFd,
    options: MountOptions,
}

/// Mounts the volume's file system. This may take forever if a server does not answer.
pub(crate) fn open(options: &DeviceOptions, used: &UsedStorage) -> Result<Detached> {
    let option = |name: &str| options.get(name).map_or("", String::as_str);
    let (device, kind) = (option("device"), option("type"));
    let what = || format!("failed to mount local volume: mount {device}");
    let mut parsed = MountOptions::parse(option("o"));
    let tree = match parsed.bind {
        Some(recursive) => {
            used.use_path(Path::new(device), !recursive.is_empty())?;
            check_source(Path::new(device))?;
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let source = dockers_view::behind(Path::new(device)).unwrap_or(device.into());
            rustix::mount::open_tree(CWD, source, flags | recursive).doing(what())?
        }
        None => {
            let server = cifs_server(options).filter(|_| !parsed.names_server());
            if let Some(server) = server {
                let server = server.trim_matches(['[', ']']);
                parsed.file_system.push(format!("addr={server}"));
            }
            resolve_server(&mut parsed.file_system)?;
            create(device, kind, &parsed.file_system).doing(what())?
        }
    };
    Ok(Detached {
        tree,
        options: parsed,
    })
}

fn create(device: &str, kind: &str, options: &[String]) -> Result<OwnedFd, String> {
    let context =
        rustix::mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC).map_err(|error| match error {
            Errno::NODEV => format!("the kernel has no file system {kind:?}"),
            other => other.to_string(),
        })?;
    let configured = options
        .iter()
        .try_for_each(|option| match option.split_once('=') {
            Some((key, value)) => rustix::mount::fsconfig_set_string(&context, key, value),
            None => rustix::mount::fsconfig_set_flag(&context, option.as_str()),
        });
    let mounted = configured
        .and_then(|()| rustix::mount::fsconfig_set_string(&context, "source", device))
        .and_then(|()| rustix::mount::fsconfig_create(&context))
        .and_then(|()| {
            let flags = FsMountFlags::FSMOUNT_CLOEXEC;
            rustix::mount::fsmount(&context, flags, MountAttrFlags::empty())
        });
    mounted.map_err(|error| {
        let mut text = error.to_string();
        // The kernel's reasons, one for each read: `e nfs: …` for an error.
        let mut line = [0; 512];
        while let Ok(length @ 1..) = rustix::io::read(&context, &mut line) {
            let reason = String::from_utf8_lossy(&line[..length]);
            text = format!("{text}: {}", reason.trim_start_matches("e ").trim_end());
        }
        text
    })
}

/// Replaces a host name in `addr=` by an address, because the kernel accepts only these.
fn resolve_server(options: &mut [String]) -> Result<()> {
    for option in options {
        if let Some(host) = option.strip_prefix("addr=")
            && host.parse::<IpAddr>().is_err()
        {
            let what = format!("error resolving passed in network volume address: {host}");
            let found = (host, 0).to_socket_addrs().doing(&what)?.next();
            let found = found.ok_or_else(|| Error::system(what))?;
            *option = format!("addr={}", found.ip());
        }
    }
    Ok(())
}

/// Makes the file system visible at `target`.
pub(crate) fn attach(mount: &Detached, target: &Path) -> Result<()> {
    let attached = || {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        rustix::mount::move_mount(&mount.tree, "", CWD, target, flags)?;
        let MountOptions {
            flags, propagation, ..
        } = mount.options;
        if !flags.is_empty() {
            rustix::mount::mount_remount(target, flags | MountFlags::BIND, "")?;
        }
        match propagation {
            Some(propagation) => rustix::mount::mount_change(target, propagation),
            None => Ok(()),
        }
    };
    attached().map_err(|error: Errno| {
        let _ = unmount(target);
        Error::system(format!("mount the volume at {}: {error}", target.display()))
    })?;
    dockers_view::follow(target, true);
    Ok(())
}

pub(crate) fn unmount(target: &Path) -> Result<()> {
    dockers_view::follow(target, false);
    while is_mounted(target)? {
        // The mounts below a bind are peers of the host's own, which would be unmounted with them.
        if has_mounts_below(target)? {
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            rustix::mount::mount_change(target, private)
                .doing(format!("make {} private", target.display()))?;
        }
        let flags = UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
        rustix::mount::unmount(target, flags).doing(format!("unmount {}", target.display()))?;
    }
    Ok(())
}

/// Does not touch the mounted file system, whose server may not answer.
fn has_mounts_below(target: &Path) -> Result<bool> {
    let Some((parent, name)) = target.parent().zip(target.file_name()) else {
        return Ok(false);
    };
    let real = disk::resolve(parent).join(name);
    let points = disk::mount_points().doing("read the host's mounts")?;
    Ok(points
        .iter()
        .any(|point| point.starts_with(&real) && *point != real))
}

/// Whether something is mounted at the folder, which must exist. Does not contact the server of a network file system, which
/// may not answer.
pub(crate) fn is_mounted(target: &Path) -> Result<bool> {
    let stat = rustix::fs::statx(
        CWD,
        target,
        AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC,
        StatxFlags::empty(),
    );
    let stat = stat.doing(format!("check whether {} is mounted", target.display()))?;
    Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// The words in `o`.
#[derive(Debug)]
struct MountOptions {
    flags: MountFlags,
    propagation: Option<MountPropagationFlags>,
    /// `device` is a folder of this host, to be mounted with or without the mounts below it.
    bind: Option<OpenTreeFlags>,
    file_system: Vec<String>,
}

impl MountOptions {
    fn parse(text: &str) -> Self {
        let mut options = Self {
            flags: MountFlags::empty(),
            propagation: None,
            bind: None,
            file_system: Vec::new(),
        };
        for word in text.split(',') {
            let flag = FLAGS.iter().find(|(name, ..)| *name == word);
            if let Some((_, flag, on)) = flag {
                options.flags.set(*flag, *on);
            }
            let (base, recursive) = match word.strip_prefix('r') {
                Some(base) => (base, MountPropagationFlags::REC),
                None => (word, MountPropagationFlags::empty()),
            };
            match word {
                "" | "defaults" => {}
                "bind" => options.bind = Some(OpenTreeFlags::empty()),
                "rbind" => options.bind = Some(OpenTreeFlags::AT_RECURSIVE),
                _ if flag.is_some() && !matches!(word, "ro" | "rw") => {}
                _ => match PROPAGATIONS.iter().find(|(name, _)| *name == base) {
                    Some((_, propagation)) => options.propagation = Some(*propagation | recursive),
                    None => options.file_system.push(word.to_owned()),
                },
            }
        }
        options
    }

    fn names_server(&self) -> bool {
        let mut options = self.file_system.iter();
        options.any(|option| option.starts_with("addr=") || option.starts_with("ip="))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_flags_are_separated_from_file_system_options() {
        let parsed = MountOptions::parse("addr=10.0.0.1,nolock,ro,soft,noexec,rw,,defaults");
        assert_eq!(parsed.flags, MountFlags::NOEXEC);
        assert_eq!(
            parsed.file_system,
            ["addr=10.0.0.1", "nolock", "ro", "soft", "rw"]
        );
        let parsed = MountOptions::parse("rbind,ro,rslave");
        assert_eq!(parsed.bind, Some(OpenTreeFlags::AT_RECURSIVE));
        assert_eq!(parsed.flags, MountFlags::RDONLY);
        let expected = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        assert_eq!(parsed.propagation, Some(expected));
        let mut options = ["nolock", "addr=localhost"].map(str::to_owned);
        resolve_server(&mut options).unwrap();
        assert!(
            ["addr=127.0.0.1", "addr=::1"].contains(&options[1].as_str()),
            "{options:?}"
        );
    }

    #[test]
    fn options_are_checked_like_dockers() {
        let check = |options: &[&str]| {
            let options = options.iter().map(|option| {
                let (name, value) = option.split_once('=').unwrap_or((option, ""));
                (name.to_owned(), value.to_owned())
            });
            check(&options.collect()).map_err(|error| error.message)
        };
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&["type", "device", "o"]), Ok(()));
        let missing = |option| Err(format!("missing required option: {option:?}"));
        assert_eq!(check(&["type"]), missing("device"));
        assert_eq!(check(&["o", "device"]), missing("type"));
        assert_eq!(check(&["nope"]), Err("invalid option: \"nope\"".to_owned()));
        assert_eq!(check(&["type=cifs", "device=//nas/share"]), Ok(()));
        assert_eq!(check(&["type=cifs", "device=//[::1]/share"]), Ok(()));
        let port = check(&["type=cifs", "device=//nas:445/share"]).unwrap_err();
        assert!(port.starts_with("port not allowed"), "{port}");
    }
}
