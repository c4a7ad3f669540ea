//! Confines a build's `RUN` steps like containers.
//!
//! buildah and BuildKit have their own defaults, which differ between their versions, and a
//! Dockerfile can change some of them. So their OCI runtime is this program, which corrects the
//! configuration of each step and then becomes the real runtime.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use disk::Survives;
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Defaults;
use crate::error::Doing;
use crate::runtime::{apparmor, cgroup};
use crate::spec::security::{hidden_paths, no_new_privileges};
use crate::spec::{capabilities, resources, seccomp};

/// Begins the program's first argument when buildah calls it. The path of a `Confinement` follows.
const BUILD_STEP_FLAG: &str = "--build-step=";
/// Has that path when BuildKit calls it, which passes no flags of ours.
pub(super) const BUILD_STEP_VARIABLE: &str = "PONTOON_BUILD_STEP";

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
    #[serde(default)]
    is_buildkit: bool,
    /// Replaces the builder's own, for steps in `netns`.
    #[serde(default)]
    resolv_conf: Option<PathBuf>,
    #[serde(default)]
    apparmor: Option<String>,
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
            is_buildkit: false,
            resolv_conf: None,
            apparmor: apparmor::prepare(host)?,
        })
    }

    pub fn for_buildkit(self, resolv_conf: Option<PathBuf>) -> Self {
        Self {
            is_buildkit: true,
            resolv_conf,
            ..self
        }
    }

    /// Writes the restrictions to a file in `dir`, and returns its path.
    pub fn save(&self, dir: &Path) -> Result<PathBuf> {
        let file = dir.join("confinement.json");
        disk::json::save(&file, self, Survives::Crash).doing("write the build's restrictions")?;
        Ok(file)
    }

    /// Saves the restrictions in `dir`. Returns the options that make buildah use them.
    pub fn options(&self, dir: &Path) -> Result<[String; 2]> {
        let flag = BUILD_STEP_FLAG.trim_start_matches('-');
        Ok([
            format!("--runtime={}", own_program()?.display()),
            format!("--runtime-flag={flag}{}", self.save(dir)?.display()),
        ])
    }

    /// Corrects the OCI configuration that the builder wrote. `None` if it lacks a part.
    fn apply(&self, spec: &mut Value, bundle: &Path) -> Option<()> {
        let uid = u32::try_from(spec.pointer("/process/user/uid")?.as_u64()?).ok()?;
        let process = &mut spec["process"];
        process["capabilities"] = capabilities::sets(&self.capabilities, uid);
        process["noNewPrivileges"] = json!(self.no_new_privileges);
        if let Some(profile) = &self.apparmor {
            process["apparmorProfile"] = json!(profile);
        }
        // BuildKit sets only those of `--ulimit`.
        let own = process["rlimits"].as_array().filter(|_| self.is_buildkit);
        let mut rlimits = own.cloned().unwrap_or_default();
        let is_unset = |limit: &&Value| {
            own.into_iter()
                .flatten()
                .all(|set| set["type"] != limit["type"])
        };
        rlimits.extend(self.rlimits.iter().filter(is_unset).cloned());
        process["rlimits"] = json!(rlimits);

        // BuildKit has checked the right to the host's network. Its file for it is the only sign of that here.
        let mut in_host = false;
        for mount in spec["mounts"].as_array_mut()? {
            if self.is_buildkit && mount["destination"] == "/etc/resolv.conf" {
                let source = Path::new(mount["source"].as_str()?);
                // A step's own mount there comes from another folder than its bundle's.
                if source == bundle.with_file_name("resolv-host.conf") {
                    in_host = true;
                } else if source == bundle.with_file_name("resolv.conf")
                    && self.resolv_conf.is_some()
                {
                    mount["source"] = json!(self.resolv_conf);
                }
            }
            if matches!(mount["type"].as_str(), Some("sysfs" | "cgroup" | "cgroup2")) {
                mount["options"] = json!(["nosuid", "noexec", "nodev", "ro"]);
            }
        }

        let linux = &mut spec["linux"];
        let namespaces = linux.get_mut("namespaces")?.as_array_mut()?;
        // `RUN --network=none` asks for a new, empty namespace. A step may have less than its build.
        let is_offline = namespaces.contains(&json!({"type": "network"}));
        namespaces.retain(|ns| ns["type"] != "cgroup" && (is_offline || ns["type"] != "network"));
        if !is_offline
            && !in_host
            && let Some(path) = &self.netns
        {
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

pub(super) fn own_program() -> Result<PathBuf> {
    let program = std::env::current_exe().doing("find the daemon's program")?;
    // The kernel marks the name of a program that was upgraded since it started.
    Ok(program
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .into())
}

/// If a builder has started this process as its OCI runtime: the file with the restrictions, and the runtime's arguments.
pub fn build_step(args: &[String]) -> Option<(PathBuf, &[String])> {
    match args.get(1)?.strip_prefix(BUILD_STEP_FLAG) {
        Some(file) => Some((file.into(), &args[2..])),
        None => Some((std::env::var_os(BUILD_STEP_VARIABLE)?.into(), &args[1..])),
    }
}

/// Does a builder's call of its OCI runtime, within the restrictions in `file`. Returns only if that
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
            Error::system(
                "cannot confine the build step: this version of the builder is not supported",
            )
        };
        let mut bundle = arguments.iter().skip_while(|word| *word != "--bundle");
        let bundle = Path::new(bundle.nth(1).ok_or_else(unknown)?);
        let config = bundle.join("config.json");
        let what = "confine the build step";
        let mut spec = serde_json::from_slice(&std::fs::read(&config).doing(what)?).doing(what)?;
        confinement.apply(&mut spec, bundle).ok_or_else(unknown)?;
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
            confinement
                .unwrap()
                .apply(&mut spec, Path::new("/bundle"))
                .unwrap();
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

    #[test]
    fn only_buildkits_own_file_gives_a_step_the_hosts_network() {
        let confined = |source: &str| {
            let (host, defaults) = (HostConfig::default(), Defaults::default());
            let confinement =
                Confinement::new("runc".into(), Some("/net".into()), &host, &defaults);
            let confinement = confinement.unwrap().for_buildkit(Some("/ours".into()));
            let mounts = json!([{"destination": "/etc/resolv.conf", "source": source}]);
            let mut spec = json!({"process": {"user": {"uid": 0}}, "mounts": mounts, "linux": {"namespaces": []}});
            confinement
                .apply(&mut spec, Path::new("/executor/step"))
                .unwrap();
            (
                spec["linux"]["namespaces"].to_string().contains("/net"),
                spec["mounts"][0]["source"] == "/ours",
            )
        };
        assert_eq!(confined("/executor/resolv.conf"), (true, true));
        assert_eq!(confined("/executor/resolv-host.conf"), (false, false));
        assert_eq!(confined("/context/resolv-host.conf"), (true, false));
    }
}
