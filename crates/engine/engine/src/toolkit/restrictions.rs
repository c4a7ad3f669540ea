//! Puts a container's restrictions into an OCI configuration that another program wrote.

use engine_types::Result;
use engine_types::container::HostConfig;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Defaults;
use crate::runtime::{apparmor, cgroup};
use crate::spec::security::{hidden_paths, no_new_privileges};
use crate::spec::{capabilities, resources, seccomp};

/// The restrictions of a container. Their JSON is a stored format, which the next release reads.
#[derive(Serialize, Deserialize)]
pub struct Restrictions {
    private_cgroupns: bool,
    capabilities: Vec<String>,
    no_new_privileges: bool,
    rlimits: Vec<Value>,
    seccomp: Option<Value>,
    device_rules: Value,
    masked_paths: Option<Vec<String>>,
    readonly_paths: Option<Vec<String>>,
    #[serde(default)]
    apparmor: Option<String>,
}

impl Restrictions {
    /// Blocks while the AppArmor profile is loaded, if the kernel lacks it.
    pub fn new(host: &HostConfig, defaults: &Defaults) -> Result<Self> {
        let capabilities = capabilities::effective(host)?;
        let (masked_paths, readonly_paths) = hidden_paths(host);
        Ok(Self {
            private_cgroupns: match defaults.cgroupns_mode.as_str() {
                "" => cgroup::is_v2(),
                mode => mode == "private",
            },
            no_new_privileges: no_new_privileges(host, defaults),
            rlimits: resources::rlimits(&host.resources, &defaults.ulimits),
            seccomp: seccomp::filter(host, &capabilities, &defaults.seccomp)?,
            device_rules: resources::limits(&host.resources, false, &[])?["devices"].take(),
            capabilities,
            masked_paths,
            readonly_paths,
            apparmor: apparmor::prepare(host, defaults)?,
        })
    }

    /// Restricts an OCI configuration. Its own rlimits take precedence. Returns `None` if the
    /// configuration lacks a part.
    pub fn apply(&self, spec: &mut Value) -> Option<()> {
        self.restrict_process(spec.get_mut("process")?)?;
        for mount in spec["mounts"].as_array_mut()? {
            if matches!(mount["type"].as_str(), Some("sysfs" | "cgroup" | "cgroup2")) {
                mount["options"] = json!(["nosuid", "noexec", "nodev", "ro"]);
            }
        }
        self.restrict_linux(spec.get_mut("linux")?)
    }

    fn restrict_process(&self, process: &mut Value) -> Option<()> {
        // Setting a field of any other value would panic.
        process.as_object()?;
        process["capabilities"] = capabilities::sets(&self.capabilities);
        process["noNewPrivileges"] = json!(self.no_new_privileges);
        // Otherwise the process would inherit the daemon's protection from the OOM killer.
        process["oomScoreAdj"] = json!(0);
        if let Some(profile) = &self.apparmor {
            process["apparmorProfile"] = json!(profile);
        }
        let own = process["rlimits"].as_array().cloned().unwrap_or_default();
        let mut added = self.rlimits.clone();
        added.retain(|limit| own.iter().all(|set| set["type"] != limit["type"]));
        process["rlimits"] = Value::Array([own, added].concat());
        Some(())
    }

    fn restrict_linux(&self, linux: &mut Value) -> Option<()> {
        let namespaces = linux.get_mut("namespaces")?.as_array_mut()?;
        namespaces.retain(|namespace| namespace["type"] != "cgroup");
        if self.private_cgroupns {
            namespaces.push(json!({"type": "cgroup"}));
        }
        linux["devices"] = json!([]);
        linux["resources"]["devices"] = self.device_rules.clone();
        linux["maskedPaths"] = json!(self.masked_paths);
        linux["readonlyPaths"] = json!(self.readonly_paths);
        if let Some(filter) = &self.seccomp {
            linux["seccomp"] = filter.clone();
        } else {
            linux.as_object_mut()?.remove("seccomp");
        }
        Some(())
    }
}
