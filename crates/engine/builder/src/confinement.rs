//! Confines BuildKit's `RUN` steps like containers.
//!
//! BuildKit has its own defaults, which differ between its versions, and a
//! Dockerfile can change some of them. So its OCI runtime is this program, which corrects the
//! configuration of each step and then becomes the real runtime.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use disk::Survives;
use engine::Engine;
use engine::toolkit::{Doing, Restrictions, Sandbox, blocking};
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Holds the path of a `Confinement` when BuildKit calls the program: BuildKit passes no flags.
pub(super) const BUILD_STEP_VARIABLE: &str = "PONTOON_BUILD_STEP";

/// The restrictions of all steps of one build.
#[derive(Serialize, Deserialize)]
pub(super) struct Confinement {
    runtime: PathBuf,
    /// The build's network namespace, or `None` for the host's network.
    netns: Option<PathBuf>,
    #[serde(flatten)]
    restrictions: Restrictions,
    /// Replaces the builder's own `resolv.conf`, for steps in `netns`.
    #[serde(default)]
    resolv_conf: Option<PathBuf>,
}

/// After an upgrade in the middle of a build, the new program reads the old daemon's file.
impl disk::json::Record for Confinement {
    const FORMAT: u32 = 1;
}

impl Confinement {
    pub async fn new(engine: &Engine, sandbox: &Sandbox, host: HostConfig) -> Result<Self> {
        let config = engine.config();
        Ok(Self {
            runtime: engine.default_runtime()?,
            netns: sandbox.netns().map(Path::to_owned),
            restrictions: blocking(move || Restrictions::new(&host, &config.defaults)).await?,
            resolv_conf: sandbox.file("resolv.conf"),
        })
    }

    /// Writes the restrictions to a file in `dir`, and returns its path.
    pub fn save(&self, dir: &Path) -> Result<PathBuf> {
        let file = dir.join("confinement.json");
        disk::json::save(&file, self, Survives::Crash).doing("write the build's restrictions")?;
        Ok(file)
    }

    /// Corrects the OCI configuration that the builder wrote. `None` if it lacks a part.
    fn apply(&self, spec: &mut Value, bundle: &Path) -> Option<()> {
        let mut netns = self.netns.as_deref();
        for mount in spec.get_mut("mounts")?.as_array_mut()? {
            if mount["destination"] != "/etc/resolv.conf" {
                continue;
            }
            // Only BuildKit's own files are beside the bundle; a Dockerfile's mounts are not.
            let source = Path::new(mount["source"].as_str()?);
            if source == bundle.with_file_name("resolv-host.conf") {
                // This file is the only sign that BuildKit has granted the host's network.
                netns = None;
            } else if source == bundle.with_file_name("resolv.conf") && self.resolv_conf.is_some() {
                mount["source"] = json!(self.resolv_conf);
            }
        }
        set_network(spec, netns)?;
        self.restrictions.apply(spec)
    }
}

/// Puts a step into the network namespace `netns`, or into the host's network.
fn set_network(spec: &mut Value, netns: Option<&Path>) -> Option<()> {
    let namespaces = spec.pointer_mut("/linux/namespaces")?.as_array_mut()?;
    // `RUN --network=none` asks for a new, empty namespace, which every step may have.
    if namespaces.contains(&json!({"type": "network"})) {
        return Some(());
    }
    namespaces.retain(|namespace| namespace["type"] != "network");
    if let Some(path) = netns {
        namespaces.push(json!({"type": "network", "path": path}));
    }
    Some(())
}

pub(super) fn own_program() -> Result<PathBuf> {
    let program = std::env::current_exe().doing("find the daemon's program")?;
    // The kernel marks the name of a program that was upgraded since it started.
    Ok(program
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .into())
}

/// Returns the file with the restrictions and the runtime's arguments, if a builder has started
/// this process as its OCI runtime.
pub fn build_step(args: &[String]) -> Option<(PathBuf, &[String])> {
    Some((
        std::env::var_os(BUILD_STEP_VARIABLE)?.into(),
        args.get(1..)?,
    ))
}

/// Does a builder's call of its OCI runtime, within the restrictions in `file`. Returns only if
/// that fails.
pub fn run_build_step(file: &Path, arguments: &[String]) -> Result<!> {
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
        // Some runtimes would follow the link on the host, and create devices there.
        let rootfs = bundle.join(spec["root"]["path"].as_str().ok_or_else(unknown)?);
        if rootfs.join("dev").is_symlink() {
            return Err(Error::invalid(
                "cannot run a build step in an image whose /dev is a link",
            ));
        }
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

    /// Reads a file in the format that released daemons write.
    fn stored(netns: Option<&str>) -> Confinement {
        let file = json!({
            "runtime": "runc", "netns": netns, "private_cgroupns": true,
            "capabilities": ["CAP_CHOWN"], "no_new_privileges": false,
            "rlimits": [{"type": "RLIMIT_NOFILE", "soft": 1, "hard": u64::MAX}],
            "seccomp": {"defaultAction": "SCMP_ACT_ERRNO"}, "device_rules": [],
            "masked_paths": ["/proc/kcore"], "readonly_paths": null,
        });
        disk::json::decode(file.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn steps_are_restricted_and_keep_their_rlimits() {
        let confinement = stored(None);
        let rlimits = |soft| json!([{"type": "RLIMIT_NOFILE", "soft": soft, "hard": u64::MAX}]);
        let process = json!({"user": {"uid": 0}, "rlimits": rlimits(2)});
        let mut spec = json!({"process": process, "mounts": [], "linux": {"namespaces": []}});
        confinement.apply(&mut spec, Path::new("/bundle")).unwrap();
        assert_eq!(spec["process"]["rlimits"], rlimits(2));
        assert_eq!(
            spec["process"]["capabilities"]["bounding"],
            json!(["CAP_CHOWN"])
        );
        assert_eq!(spec["linux"]["seccomp"]["defaultAction"], "SCMP_ACT_ERRNO");
        assert_eq!(spec["linux"]["maskedPaths"], json!(["/proc/kcore"]));
        assert_eq!(spec["linux"]["namespaces"], json!([{"type": "cgroup"}]));
    }

    #[test]
    fn a_step_has_the_builds_network_or_none() {
        let networks = |build: Option<&str>, step: Value| {
            let confinement = stored(build);
            let mut spec = json!({"process": {"user": {"uid": 0}}, "mounts": [], "linux": {"namespaces": step}});
            confinement.apply(&mut spec, Path::new("/bundle")).unwrap();
            let mut namespaces = spec["linux"]["namespaces"].as_array().unwrap().clone();
            namespaces.retain(|ns| ns["type"] == "network");
            json!(namespaces)
        };
        let joined = |path: &str| json!([{"type": "network", "path": path}]);
        let host = json!([]);
        let none = json!([{"type": "network"}]);
        assert_eq!(networks(Some("/build"), host.clone()), joined("/build"));
        assert_eq!(networks(Some("/build"), joined("/other")), joined("/build"));
        assert_eq!(networks(Some("/build"), none.clone()), none);
        assert_eq!(networks(None, host.clone()), host);
    }

    #[test]
    fn only_buildkits_own_file_gives_a_step_the_hosts_network() {
        let confined = |source: &str| {
            let confinement = Confinement {
                resolv_conf: Some("/ours".into()),
                ..stored(Some("/net"))
            };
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
