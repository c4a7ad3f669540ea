//! Reads one mount of a request, as `-v`, `--mount` or `--tmpfs` give it.

use std::path::Path;

use engine_types::container::{Mount, MountPoint};
use engine_types::{Error, Result};

use crate::files::root::clean;
use crate::image::store::Images;
use crate::model::mount::{ContainerMount, Submounts};

/// Options after the second colon of `-v`.
pub(super) struct Options<'a> {
    pub rw: bool,
    pub copy: bool,
    pub propagation: &'a str,
}

impl<'a> Options<'a> {
    /// `None` if an option is unknown, or there are two of the same kind.
    pub(super) fn parse(mode: &'a str) -> Option<Self> {
        let mut options = Self {
            rw: true,
            copy: true,
            propagation: "",
        };
        let mut kinds = Vec::new();
        for option in mode.split(',').filter(|_| !mode.is_empty()) {
            let kind = match option {
                "rw" | "ro" => "access",
                "nocopy" => "copy",
                "z" | "Z" => "label",
                "cached" | "delegated" | "consistent" => "consistency",
                _ if PROPAGATIONS.contains(&option) => "propagation",
                _ => return None,
            };
            if kinds.contains(&kind) {
                return None;
            }
            kinds.push(kind);
            match kind {
                "access" => options.rw = option == "rw",
                "copy" => options.copy = false,
                "propagation" => options.propagation = option,
                // SELinux labels and macOS consistency have no effect on this host, as in Docker.
                _ => {}
            }
        }
        Some(options)
    }
}

const PROPAGATIONS: &[&str] = &[
    "private", "rprivate", "shared", "rshared", "slave", "rslave",
];

pub(super) fn bind_mount(
    mount: &Mount,
    target: String,
    invalid: &impl Fn(String) -> Error,
) -> Result<ContainerMount> {
    let options = mount.bind_options.clone().unwrap_or_default();
    let submounts = match (
        options.read_only_non_recursive,
        options.read_only_force_recursive,
    ) {
        (false, false) => Submounts::Inherit,
        (true, true) => {
            return Err(invalid(
                "mount options conflict: ReadOnlyNonRecursive && BindOptions.ReadOnlyForceRecursive".to_owned(),
            ));
        }
        (writable, _) if !mount.read_only => {
            let option = if writable { "Non" } else { "Force" };
            return Err(invalid(format!(
                "mount options conflict: !ReadOnly && BindOptions.ReadOnly{option}Recursive"
            )));
        }
        (true, false) => Submounts::Writable,
        (false, true) => Submounts::ReadOnly,
    };
    if mount.source.is_empty() {
        return Err(invalid("field Source must not be empty".to_owned()));
    }
    let propagation = options.propagation;
    if !propagation.is_empty() && !PROPAGATIONS.contains(&propagation.as_str()) {
        return Err(invalid(format!("invalid propagation mode: {propagation}")));
    }
    let source = Path::new(&mount.source);
    if !source.is_absolute() {
        return Err(invalid(relative(&mount.source)));
    }
    if !source.exists() {
        if !options.create_mountpoint {
            return Err(invalid(format!(
                "bind source path does not exist: {}",
                mount.source
            )));
        }
        super::bind_disks::create_source(source)?;
    }
    Ok(ContainerMount {
        point: MountPoint {
            r#type: "bind".to_owned(),
            source: mount.source.clone(),
            destination: target,
            rw: !mount.read_only,
            propagation,
            ..MountPoint::default()
        },
        non_recursive: options.non_recursive,
        submounts,
        ..ContainerMount::default()
    })
}

pub(crate) fn image_mount(
    images: &Images,
    mount: &Mount,
    target: String,
    invalid: &impl Fn(String) -> Error,
) -> Result<ContainerMount> {
    if mount.source.is_empty() {
        return Err(invalid("field Source must not be empty".to_owned()));
    }
    let options = mount.image_options.clone().unwrap_or_default();
    let subpath = subpath(&options.subpath).map_err(invalid)?;
    let image = images.find(&mount.source)?;
    let layers = image.parsed()?.rootfs.diff_ids;
    if layers.is_empty() {
        return Err(invalid(format!("image {} has no files", mount.source)));
    }
    Ok(ContainerMount {
        point: MountPoint {
            r#type: "image".to_owned(),
            name: mount.source.clone(),
            source: image.id.clone(),
            destination: target,
            propagation: "rprivate".to_owned(),
            ..MountPoint::default()
        },
        subpath,
        layers,
        ..ContainerMount::default()
    })
}

/// Normalises the path of a folder or file in a volume or image.
pub(super) fn subpath(path: &str) -> Result<String, String> {
    let clean = clean(Path::new(path)).filter(|_| !path.starts_with('/'));
    let clean = clean.ok_or("subpath must be a relative path within the volume")?;
    Ok(clean.to_string_lossy().into_owned())
}

pub fn tmpfs_mount(
    mount: &Mount,
    target: String,
    invalid: &impl Fn(String) -> Error,
) -> Result<ContainerMount> {
    if !mount.source.is_empty() {
        return Err(invalid("field Source must not be specified".to_owned()));
    }
    let options = mount.tmpfs_options.clone().unwrap_or_default();
    let mut list = Vec::new();
    if options.size_bytes < 0 {
        return Err(invalid("field SizeBytes must not be negative".to_owned()));
    }
    if options.size_bytes > 0 {
        list.push(format!("size={}", options.size_bytes));
    }
    if options.mode != 0 {
        list.push(format!("mode={:o}", options.mode));
    }
    for option in options.options.into_iter().flatten() {
        match option.first().map(String::as_str) {
            Some(word @ ("exec" | "noexec")) if option.len() == 1 => list.push(word.to_owned()),
            _ => return Err(invalid(format!("invalid option: {}", option.join("=")))),
        }
    }
    if mount.read_only {
        list.push("ro".to_owned());
    }
    Ok(tmpfs(target, list))
}

pub fn tmpfs(target: String, options: Vec<String>) -> ContainerMount {
    // The last one counts.
    let access = options
        .iter()
        .rfind(|option| *option == "ro" || *option == "rw");
    let rw = access.is_none_or(|access| access == "rw");
    ContainerMount {
        point: MountPoint {
            r#type: "tmpfs".to_owned(),
            destination: target,
            rw,
            ..MountPoint::default()
        },
        options: options
            .into_iter()
            .filter(|option| !matches!(option.as_str(), "ro" | "rw" | "defaults"))
            .collect(),
        ..ContainerMount::default()
    }
}

/// Normalises a path on the host as Docker does: `link/..` is the link's own directory, not that of its target.
pub(super) fn bind_source(source: &str) -> String {
    match clean(Path::new(source)) {
        Some(path) if source.starts_with('/') => format!("/{}", path.display()),
        _ => source.to_owned(),
    }
}

/// Normalises a path in the container, or says why it is invalid.
pub(super) fn destination(target: &str) -> Result<String, String> {
    if target.is_empty() {
        return Err("field Target must not be empty".to_owned());
    }
    match clean(Path::new(target)) {
        _ if !target.starts_with('/') => Err(relative(target)),
        Some(path) if !path.is_empty() => Ok(format!("/{}", path.display())),
        _ => Err("invalid specification: destination can't be '/'".to_owned()),
    }
}

fn relative(path: &str) -> String {
    format!("invalid mount path: '{path}' mount path must be absolute")
}
