//! Confines a build's `RUN` steps like containers.
//!
//! buildah has its own defaults, which differ between its versions, and a Dockerfile can change
//! some of them. So its OCI runtime is this program (`pontoon --build-step=FILE …`), which corrects
//! the configuration of each step and then becomes the real runtime.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use disk::Survives;
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Defaults;
use crate::error::Doing;
use crate::runtime::cgroup;
use crate::spec::security::{hidden_paths, no_new_privileges};
use crate::spec::{capabilities, resources, seccomp};

/// Begins the program's first argument when buildah calls it. The path of a `Confinement` follows.
pub const BUILD_STEP_FLAG: &str = "--build-step=";

/// The restrictions of all steps of one build.
#[derive(Serialize, Deserialize)]
pub(super) struct Confinement {
    runtime: PathBuf,
    /// `None`: the host's network.
    netns: Option<PathBuf>,
    private_cgroupns: bool,
    capabilities: Vec<String>,
    no_new_privileges: bool,
    rlimits: Vec<Value>,
    seccomp: Option<Value>,
    device_rules: Value,
    masked_paths: Option<Vec<String>>,
    readonly_paths: Option<Vec<String>>,
}

/// After an upgrade in the middle of a build, the new program reads the old daemon's file.
impl disk::json::Record for Confinement {
    const FORMAT: u32 = 1;
}

impl Confinement {
    pub fn new(
        runtime: PathBuf,
        netns: Option<PathBuf>,
        host: &HostConfig,
        defaults: &Defaults,
    ) -> Result<Self> {
        let capabilities = capabilities::effective(host)?;
        let (masked_paths, readonly_paths) = hidden_paths(host);
        Ok(Self {
            runtime,
            netns,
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
        })
    }

    /// Writes the restrictions to a file in `dir`. Returns the options that make buildah use them.
    pub fn options(&self, dir: &Path) -> Result<[String; 2]> {
        let file = dir.join("confinement.json");
        disk::json::save(&file, self, Survives::Crash).doing("write the build's restrictions")?;
        let program = std::env::current_exe().doing("find the daemon's program")?;
        let program = program.to_string_lossy();
        let flag = BUILD_STEP_FLAG.trim_start_matches('-');
        Ok([
            // The kernel marks the name of a program that was upgraded since it started.
            format!("--runtime={}", program.trim_end_matches(" (deleted)")),
            format!("--runtime-flag={flag}{}", file.display()),
        ])
    }

    /// Corrects the OCI configuration that buildah wrote. `None` if it lacks a part.
    fn apply(&self, spec: &mut Value) -> Option<()> {
        let uid = u32::try_from(spec.pointer("/process/user/uid")?.as_u64()?).ok()?;
        let process = &mut spec["process"];
        process["capabilities"] = capabilities::sets(&self.capabilities, uid);
        process["noNewPrivileges"] = json!(self.no_new_privileges);
        process["rlimits"] = json!(self.rlimits);

        for mount in spec["mounts"].as_array_mut()? {
            if matches!(mount["type"].as_str(), Some("sysfs" | "cgroup" | "cgroup2")) {
                mount["options"] = json!(["nosuid", "noexec", "nodev", "ro"]);
            }
        }

        let linux = &mut spec["linux"];
        let namespaces = linux.get_mut("namespaces")?.as_array_mut()?;
        // `RUN --network=none` asks for a new, empty namespace. A step may have less than its build.
        let is_offline = namespaces.contains(&json!({"type": "network"}));
        namespaces.retain(|ns| ns["type"] != "cgroup" && (is_offline || ns["type"] != "network"));
        if !is_offline && let Some(path) = &self.netns {
            namespaces.push(json!({"type": "network", "path": path}));
        }
        if self.private_cgroupns {
            namespaces.push(json!({"type": "cgroup"}));
        }
        linux["seccomp"] = json!(self.seccomp);
        linux["devices"] = json!([]);
        linux["resources"]["devices"] = self.device_rules.clone();
        linux["maskedPaths"] = json!(self.masked_paths);
        linux["readonlyPaths"] = json!(self.readonly_paths);
        if self.seccomp.is_none() {
            linux.as_object_mut()?.remove("seccomp");
        }
        Some(())
    }
}

/// Does buildah's call of its OCI runtime, within the restrictions in `file`. Returns only if that
/// fails.
pub fn run_build_step(file: &Path, arguments: &[String]) -> Result<std::convert::Infallible> {
    let what = format!("read {}", file.display());
    let confinement: Confinement =
        disk::json::decode(&std::fs::read(file).doing(&what)?).doing(what)?;
    if arguments
        .iter()
        .any(|word| word == "create" || word == "run")
    {
        let unknown = || {
            Error::system("cannot confine the build step: this version of buildah is not supported")
        };
        let mut bundle = arguments.iter().skip_while(|word| *word != "--bundle");
        let config = Path::new(bundle.nth(1).ok_or_else(unknown)?).join("config.json");
        let what = "confine the build step";
        let mut spec = serde_json::from_slice(&std::fs::read(&config).doing(what)?).doing(what)?;
        confinement.apply(&mut spec).ok_or_else(unknown)?;
        disk::replace_file(&config, spec.to_string().as_bytes(), 0o600, Survives::Crash)
            .doing(what)?;
    }
    let runtime = &confinement.runtime;
    let error = std::process::Command::new(runtime).args(arguments).exec();
    Err(error).doing(format!("run {}", runtime.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_the_builds_network_or_none() {
        let networks = |build: Option<&str>, step: Value| {
            let (host, defaults) = (HostConfig::default(), Defaults::default());
            let confinement =
                Confinement::new("runc".into(), build.map(Into::into), &host, &defaults);
            let mut spec = json!({"process": {"user": {"uid": 0}}, "mounts": [], "linux": {"namespaces": step}});
            confinement.unwrap().apply(&mut spec).unwrap();
            let mut namespaces = spec["linux"]["namespaces"].as_array().unwrap().clone();
            namespaces.retain(|ns| ns["type"] == "network");
            json!(namespaces)
        };
        let joined = |path: &str| json!([{"type": "network", "path": path}]);
        let (host, none) = (json!([]), json!([{"type": "network"}]));
        assert_eq!(networks(Some("/build"), host.clone()), joined("/build"));
        assert_eq!(networks(Some("/build"), joined("/other")), joined("/build"));
        assert_eq!(networks(Some("/build"), none.clone()), none);
        assert_eq!(networks(None, host.clone()), host);
    }
}
