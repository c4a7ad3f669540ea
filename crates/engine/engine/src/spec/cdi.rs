//! Devices that their vendors describe in files: `--device vendor.com/class=name`, and `--gpus` (Container Device Interface,
//! CDI).
//!
//! A file has a kind (`vendor.com/class`) and its devices. For each device it says what a container needs: device nodes, mounts,
//! environment variables and hooks.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use engine_types::{Error, Result, null_default};
use serde::Deserialize;
use serde_json::{Value, json};

use super::devices::Device;
use super::user::User;

/// Maximum size of a file. The largest known ones have some hundred kilobytes.
const MAX_FILE: u64 = 8 << 20;

/// What `--gpus` stands for, the first kind that the host has.
const GPUS: [&str; 2] = ["nvidia.com/gpu", "amd.com/gpu"];

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<SpecDevice>,
    container_edits: Edits,
    #[serde(skip)]
    path: PathBuf,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SpecDevice {
    name: String,
    container_edits: Edits,
}

/// Changes to a container's configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Edits {
    #[serde(deserialize_with = "null_default")]
    env: Vec<String>,
    #[serde(deserialize_with = "null_default")]
    device_nodes: Vec<DeviceNode>,
    #[serde(deserialize_with = "null_default")]
    mounts: Vec<Mount>,
    #[serde(deserialize_with = "null_default")]
    hooks: Vec<Hook>,
    #[serde(deserialize_with = "null_default")]
    additional_gids: Vec<u32>,
    intel_rdt: Option<Value>,
    #[serde(deserialize_with = "null_default")]
    net_devices: Vec<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DeviceNode {
    path: String,
    host_path: String,
    r#type: String,
    major: u32,
    minor: u32,
    file_mode: Option<u32>,
    permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    r#type: String,
    options: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    args: Vec<String>,
    env: Vec<String>,
    timeout: Option<u32>,
}

/// An item of `HostConfig.DeviceRequests`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Request {
    #[serde(deserialize_with = "null_default")]
    driver: String,
    #[serde(deserialize_with = "null_default")]
    count: i64,
    #[serde(rename = "DeviceIDs", deserialize_with = "null_default")]
    ids: Vec<String>,
    #[serde(deserialize_with = "null_default")]
    capabilities: Vec<Vec<String>>,
    #[serde(deserialize_with = "null_default")]
    options: BTreeMap<String, String>,
}

impl Request {
    /// Full names of the devices: `vendor.com/class=name`.
    fn names(&self, specs: &[Vec<Spec>]) -> Result<Vec<String>> {
        let has = |name: &str| self.capabilities.iter().flatten().any(|c| c == name);
        if self.driver == "cdi" {
            let unexpected = match () {
                () if self.count != 0 => "count",
                () if !self.options.is_empty() => "options",
                () => return Ok(self.ids.clone()),
            };
            let text = format!("unexpected {unexpected} in CDI device request");
            return Err(Error::invalid(text));
        }
        let mut kinds = GPUS.into_iter();
        let kind = kinds.find(|kind| specs.iter().flatten().any(|spec| spec.kind == *kind));
        let Some(kind) = kind.filter(|_| has("gpu") && matches!(&*self.driver, "" | "nvidia"))
        else {
            let sets = self
                .capabilities
                .iter()
                .map(|set| format!("[{}]", set.join(" ")));
            return Err(Error::system(format!(
                "could not select device driver {:?} with capabilities: [{}]: GPUs need a CDI specification, such as \
                 `nvidia-ctk cdi generate` writes",
                self.driver,
                sets.collect::<Vec<_>>().join(" ")
            )));
        };
        let ids = match self.count {
            0 => self.ids.clone(),
            _ if !self.ids.is_empty() => {
                let text = "cannot set both Count and DeviceIDs on device request";
                return Err(Error::invalid(text));
            }
            ..0 => vec!["all".to_owned()],
            count => (0..count).map(|number| number.to_string()).collect(),
        };
        let full = |id: String| match id.contains('=') {
            true => id,
            false => format!("{kind}={id}"),
        };
        Ok(ids.into_iter().map(full).collect())
    }
}

/// Finds what the requested devices need. `dirs`: folders with specifications; the later ones take precedence.
pub(crate) fn find(requests: &[Value], dirs: &[PathBuf]) -> Result<Edits> {
    let mut all = Edits::default();
    if requests.is_empty() {
        return Ok(all);
    }
    let mut faults = Vec::new();
    let specs = Vec::from_iter(dirs.iter().rev().map(|dir| load(dir, &mut faults)));
    // A file that cannot be read may be the one that describes the device.
    let with_faults = |mut error: Error| {
        for fault in &faults {
            error.message += &format!("; {fault}");
        }
        error
    };
    let mut used: Vec<&Path> = Vec::new();
    let mut missing = Vec::new();
    for request in requests {
        let request = Request::deserialize(engine_types::GoJson(request))
            .map_err(|error| Error::invalid(format!("invalid device request: {error}")))?;
        for name in request.names(&specs).map_err(with_faults)? {
            let Some((spec, device)) = lookup(&specs, &name)? else {
                missing.push(name);
                continue;
            };
            // What all devices of a file need is added once.
            if !used.contains(&spec.path.as_path()) {
                used.push(&spec.path);
                all.add(&spec.container_edits);
            }
            all.add(&device.container_edits);
        }
    }
    if !missing.is_empty() {
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        let file = if faults.is_empty() {
            "file"
        } else {
            "valid file"
        };
        return Err(with_faults(Error::system(format!(
            "CDI device injection failed: unresolvable CDI devices {}: no {file} in {} describes them",
            missing.join(", "),
            dirs.join(" or ")
        ))));
    }
    if !all.net_devices.is_empty() {
        let text = "CDI device injection failed: network devices are not supported";
        return Err(Error::not_implemented(text));
    }
    Ok(all)
}

/// The full names of all devices that the folders describe, and what is wrong with the files that are left out.
pub(crate) fn names(dirs: &[PathBuf]) -> (BTreeSet<String>, Vec<String>) {
    let mut faults = Vec::new();
    let specs = dirs.iter().flat_map(|dir| load(dir, &mut faults));
    let of = |Spec { kind, devices, .. }| {
        devices
            .into_iter()
            .map(move |device| format!("{kind}={}", device.name))
    };
    let names = specs.flat_map(of).collect();
    (names, faults)
}

fn lookup<'a>(specs: &'a [Vec<Spec>], name: &str) -> Result<Option<(&'a Spec, &'a SpecDevice)>> {
    let Some((kind, device)) = name.split_once('=') else {
        return Ok(None);
    };
    for dir in specs {
        let matching = dir.iter().filter(|spec| spec.kind == kind);
        let mut found = matching.flat_map(|spec| {
            let devices = spec.devices.iter().filter(|d| d.name == device);
            devices.map(move |device| (spec, device))
        });
        match (found.next(), found.next()) {
            (None, _) => {}
            (first, None) => return Ok(first),
            (Some((first, _)), Some((second, _))) => {
                return Err(Error::system(format!(
                    "CDI device injection failed: both {} and {} describe {name}",
                    first.path.display(),
                    second.path.display()
                )));
            }
        }
    }
    Ok(None)
}

/// Reads the specifications in a folder. Those that are invalid are left out, and named in `faults`.
fn load(dir: &Path, faults: &mut Vec<String>) -> Vec<Spec> {
    let entries = disk::entries(dir).unwrap_or_else(|error| {
        faults.push(format!(
            "cannot read the CDI directory {}: {error}",
            dir.display()
        ));
        Vec::new()
    });
    let mut paths: Vec<PathBuf> = entries.iter().map(|entry| entry.path()).collect();
    paths.sort();
    let read = |path: PathBuf| {
        let is_yaml = match path.extension()?.to_str()? {
            "json" => false,
            "yaml" => true,
            _ => return None,
        };
        match parse(&path, is_yaml) {
            Ok(spec) => Some(Spec { path, ..spec }),
            Err(error) => {
                // The other lines of an error in YAML quote the file.
                let why = error.lines().next().unwrap_or_default();
                faults.push(format!(
                    "cannot read the CDI file {}: {why}",
                    path.display()
                ));
                None
            }
        }
    };
    paths.into_iter().filter_map(read).collect()
}

fn parse(path: &Path, is_yaml: bool) -> Result<Spec, String> {
    let metadata = path.metadata().map_err(|error| error.to_string())?;
    if !metadata.is_file() || metadata.len() > MAX_FILE {
        return Err(format!("not a file of at most {MAX_FILE} bytes"));
    }
    let text = disk::read_text(path).map_err(|error| error.to_string())?;
    if is_yaml {
        serde_saphyr::from_str(&text).map_err(|error| error.to_string())
    } else {
        engine_types::from_json(text.as_bytes()).map_err(|error| error.message)
    }
}

impl Edits {
    fn add(&mut self, other: &Self) {
        let other = other.clone();
        self.env.extend(other.env);
        self.device_nodes.extend(other.device_nodes);
        self.mounts.extend(other.mounts);
        self.hooks.extend(other.hooks);
        self.additional_gids.extend(other.additional_gids);
        self.intel_rdt = other.intel_rdt.or(self.intel_rdt.take());
        self.net_devices.extend(other.net_devices);
    }

    /// Adds device nodes to the container's others, and replaces those with the same path.
    pub fn add_devices(&self, mut devices: Vec<Device>, user: &User) -> Result<Vec<Device>> {
        for node in &self.device_nodes {
            devices.retain(|device| device.path != node.path);
            devices.push(node.device(user)?);
        }
        Ok(devices)
    }

    /// Changes the runtime's configuration. The device nodes are in it already.
    pub fn apply(&self, config: &mut Value) {
        for variable in &self.env {
            let name = |text: &str| text.split('=').next().unwrap_or_default().to_owned();
            change(&mut config["process"]["env"], |env| {
                env.retain(|have| {
                    have.as_str()
                        .is_none_or(|have| name(have) != name(variable))
                });
                env.push(json!(variable));
            });
        }
        for gid in &self.additional_gids {
            change(&mut config["process"]["user"]["additionalGids"], |gids| {
                gids.retain(|have| have != gid);
                gids.push(json!(gid));
            });
        }
        for mount in &self.mounts {
            let kind = match mount.r#type.as_str() {
                "" => "bind",
                other => other,
            };
            change(&mut config["mounts"], |mounts| {
                mounts.retain(|have| have["destination"] != *mount.container_path);
                mounts.push(
                    json!({"destination": mount.container_path, "type": kind, "source": mount.host_path,
                           "options": mount.options}),
                );
                // Outer mounts come before inner ones.
                mounts.sort_by_key(|mount| {
                    let path = mount["destination"].as_str().unwrap_or_default();
                    Path::new(path).components().count()
                });
            });
        }
        for hook in &self.hooks {
            let mut value = json!({"path": hook.path, "args": hook.args, "env": hook.env});
            if let Some(timeout) = hook.timeout {
                value["timeout"] = json!(timeout);
            }
            change(&mut config["hooks"][&hook.hook_name], |hooks| {
                hooks.push(value)
            });
        }
        if let Some(rdt) = &self.intel_rdt {
            config["linux"]["intelRdt"] = rdt.clone();
        }
    }
}

/// Changes an array, which may be missing.
fn change(value: &mut Value, change: impl FnOnce(&mut Vec<Value>)) {
    let mut items = match value.take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    };
    change(&mut items);
    *value = Value::Array(items);
}

impl DeviceNode {
    fn device(&self, user: &User) -> Result<Device> {
        let path = match self.host_path.as_str() {
            "" => &self.path,
            other => other,
        };
        let fail = |why: &str| {
            Error::system(format!(
                "CDI device injection failed: device node {path}: {why}"
            ))
        };
        let (block, major, minor) = match self.r#type.as_str() {
            "b" if self.major != 0 => (true, self.major, self.minor),
            "c" | "u" if self.major != 0 => (false, self.major, self.minor),
            "" | "b" | "c" | "u" => {
                let metadata = std::fs::metadata(path).map_err(|error| fail(&error.to_string()))?;
                let kind = metadata.file_type();
                if !kind.is_block_device() && !kind.is_char_device() {
                    return Err(fail("not a device"));
                }
                let number = metadata.rdev();
                let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
                (kind.is_block_device(), major, minor)
            }
            other => return Err(fail(&format!("type {other:?} is not supported"))),
        };
        Ok(Device {
            path: self.path.clone(),
            block,
            major,
            minor,
            mode: self.file_mode.unwrap_or(0o666),
            uid: self.uid.unwrap_or(user.uid),
            gid: self.gid.unwrap_or(user.gid),
            access: match self.permissions.as_str() {
                "" => "rwm".to_owned(),
                access => access.to_owned(),
            },
        })
    }
}
