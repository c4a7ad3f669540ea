//! The runtime's configuration of a plugin: that of a container, with the plugin's privileges.
//!
//! As with Docker, a plugin has no seccomp filter and no AppArmor profile. Both would forbid a volume plugin to mount.

use std::path::Path;

use engine_types::container::DeviceMapping;
use engine_types::plugin::{Mount, Plugin};
use engine_types::{Error, Result};
use serde_json::{Value, json};

use super::store::PluginFolder;
use crate::config::{Config, Defaults};
use crate::error::Doing;
use crate::model::record::Record;
use crate::runtime::cgroup;
use crate::spec::facts::Facts;
use crate::spec::{devices, generate};
use crate::volume::dockers_paths;

/// Folders of the bundle, and with a leading slash where the plugin sees them.
pub(super) const SOCKETS: &str = "run/docker/plugins";
pub(super) const LOGGING: &str = "run/docker/logging";
/// A folder of the bundle, for a mount that the user has given no source.
pub(super) const EMPTY: &str = "empty";

pub(super) fn generate(plugin: &Plugin, engine: &Config, bundle: &Path) -> Result<Value> {
    let config = &plugin.config;
    let folder = PluginFolder::new(&engine.data_root, &plugin.id);
    let record = as_container(plugin);
    // runc refuses a path that leads through a link.
    let rootfs = folder.rootfs().canonicalize();
    let facts = Facts {
        id: &plugin.id,
        rootfs: &rootfs.doing("find the root file system")?,
        data_dir: bundle,
        network_dir: bundle,
        user: Default::default(),
        apparmor: None,
        netns: None,
        joined: Default::default(),
        devices: devices::collect(&record.host_config)?,
        hostname: cnm::host_name(),
        links: Vec::new(),
        recursive_read_only: false,
        cgroup_v2: cgroup::is_v2(),
        cgroup_parent: &engine.cgroup_parent,
        defaults: &Defaults {
            seccomp: "unconfined".to_owned(),
            ulimits: engine.defaults.ulimits.clone(),
            ..Defaults::default()
        },
        init: None,
    };
    let mut spec = generate::generate(&record, &facts)?;
    if config.network.r#type != "host"
        && let Some(namespaces) = spec["linux"]["namespaces"].as_array_mut()
    {
        namespaces.push(json!({"type": "network"}));
    }

    let mut own = Vec::new();
    // The plugin sees what the host mounts later below its binds.
    spec["linux"]["rootfsPropagation"] = json!("rslave");
    if !config.propagated_mount.is_empty() {
        spec["linux"]["rootfsPropagation"] = json!("rshared");
        own.push(bind(
            &folder.propagated_mount(),
            &config.propagated_mount,
            "rshared",
        ));
    }
    for mount in config.mounts.iter().flatten() {
        own.push(requested(mount, engine, bundle)?);
    }
    if config.mounts.iter().flatten().any(has_dockers_sandboxes) {
        let sandboxes = engine.exec_root.join("netns");
        own.push(bind(&sandboxes, &sandboxes.to_string_lossy(), "rslave"));
    }
    for name in [SOCKETS, LOGGING] {
        own.push(bind(&bundle.join(name), &format!("/{name}"), "rprivate"));
    }
    if !config.network.r#type.is_empty() {
        let files = ["/etc/hosts", "/etc/resolv.conf"].into_iter();
        let files = files.filter(|file| Path::new(file).exists());
        own.extend(files.map(|file| bind(file.as_ref(), file, "ro")));
    }
    let mut mounts = spec["mounts"].as_array().cloned().unwrap_or_default();
    mounts.retain(|mount| {
        let target = mount["destination"].as_str().unwrap_or_default();
        let is_replaced = own.iter().any(|own| own["destination"] == target);
        !(target.starts_with("/etc/") || target.starts_with("/dev/") && is_replaced)
    });
    mounts.extend(own);
    spec["mounts"] = json!(mounts);
    Ok(spec)
}

/// Whether the mount gives a plugin Docker's network namespaces, so that it can open the `SandboxKey` of a `Join`.
fn has_dockers_sandboxes(mount: &Mount) -> bool {
    let source = Path::new(mount.source.as_deref().unwrap_or_default());
    source == Path::new("/run/docker") || source == Path::new("/var/run/docker")
}

fn as_container(plugin: &Plugin) -> Record {
    let config = &plugin.config;
    let mut record = Record::default();
    record.config.entrypoint = config.entrypoint.clone();
    record.config.cmd = Some(plugin.settings.args.clone());
    record.config.env = Some(plugin.settings.env.clone());
    record.config.working_dir = config.work_dir.clone();
    let host = &mut record.host_config;
    host.network_mode = "host".to_owned();
    host.cgroupns_mode = "host".to_owned();
    if config.pid_host {
        host.pid_mode = "host".to_owned();
    }
    if config.ipc_host {
        host.ipc_mode = "host".to_owned();
    }
    host.cap_add = config.linux.capabilities.clone();
    if config.linux.allow_all_devices {
        host.resources.device_cgroup_rules = Some(vec!["b *:* rwm".into(), "c *:* rwm".into()]);
    }
    let paths = config
        .linux
        .devices
        .iter()
        .flatten()
        .filter_map(|device| device.path.clone());
    let devices = paths
        .filter(|path| !path.is_empty())
        .map(|path| DeviceMapping {
            path_on_host: path.clone(),
            path_in_container: path,
            cgroup_permissions: "rwm".to_owned(),
        });
    host.resources.devices = Some(devices.collect());
    record
}

/// A mount from the plugin's configuration.
fn requested(mount: &Mount, engine: &Config, bundle: &Path) -> Result<Value> {
    let target = &mount.destination;
    let Some(mut source) = mount.source.clone() else {
        return Err(Error::invalid(format!(
            "mount source is not specified for {target}"
        )));
    };
    let mut options = mount.options.clone().unwrap_or_default();
    let has_bind_option = options
        .iter()
        .any(|option| option == "bind" || option == "rbind");
    if mount.r#type == "bind" && !has_bind_option {
        options.push("bind".to_owned());
    }
    if mount.r#type == "bind" || has_bind_option {
        // The runtime would look for a relative path in the bundle.
        if source.is_empty() {
            source = bundle.join(EMPTY).display().to_string();
        } else if !source.starts_with('/') {
            return Err(Error::invalid(format!(
                "the source {source:?} of {target} is not an absolute path"
            )));
        }
        source = dockers_paths::redirect_for_plugin(&source, &engine.data_root);
        if !Path::new(&source).exists() {
            return Err(Error::invalid(format!(
                "{source} does not exist: create it, because the plugin mounts it at {target}"
            )));
        }
    }
    Ok(json!({"destination": target, "type": mount.r#type, "source": source, "options": options}))
}

fn bind(source: &Path, target: &str, option: &str) -> Value {
    json!({"destination": target, "type": "bind", "source": source, "options": ["rbind", option]})
}
