//! Translates a build's options into the arguments of `buildah build`.

use std::path::Path;

use engine::toolkit::Sandbox;
use engine_types::Result;

use crate::confinement::Confinement;
use crate::options::BuildOptions;

/// `dir` is the build's folder. `no_cache` turns the cache off, whatever the options say. `help` is the
/// output of `buildah build --help`.
pub(super) fn arguments(
    options: &BuildOptions,
    no_cache: bool,
    dir: &Path,
    sandbox: &Sandbox,
    confinement: &Confinement,
    help: &str,
) -> Result<Vec<String>> {
    let host = &options.host;
    let mut arguments: Vec<String> = [
        "build",
        "--format=docker",
        "--isolation=oci",
        // All versions know this form. 1.23 refuses `--pull=never`.
        "--pull-never",
        "--force-rm",
        "--http-proxy=false",
    ]
    .map(str::to_owned)
    .into();
    if help.contains("--identity-label") {
        arguments.push("--identity-label=false".to_owned());
    }
    // buildah 1.23 takes only one of these two. `BUILDAH_LAYERS` turns layers on, and a build
    // without layers uses no cache.
    if options.squash {
        arguments.push("--layers=false".to_owned());
    } else {
        arguments.push(format!("--no-cache={}", options.no_cache || no_cache));
    }
    let path = |name: &str| dir.join(name).display().to_string();
    let limits = &host.resources;
    let number = |number: i64| match number {
        0 => String::new(),
        number => number.to_string(),
    };
    for (option, value) in [
        ("file", path("Dockerfile")),
        ("ignorefile", path("ignored")),
        ("iidfile", path("id")),
        ("squash", options.squash.to_string()),
        ("target", options.target.clone()),
        ("shm-size", number(host.shm_size)),
        ("memory", number(limits.memory)),
        ("memory-swap", number(limits.memory_swap)),
        ("cpu-shares", number(limits.cpu_shares)),
        ("cpu-period", number(limits.cpu_period)),
        ("cpu-quota", number(limits.cpu_quota)),
        ("cpuset-cpus", limits.cpuset_cpus.clone()),
        ("cpuset-mems", limits.cpuset_mems.clone()),
    ] {
        if !value.is_empty() {
            arguments.push(format!("--{option}={value}"));
        }
    }
    for (option, values) in [("build-arg", &options.args), ("label", &options.labels)] {
        arguments.extend(values.iter().map(|(k, v)| format!("--{option}={k}={v}")));
    }
    arguments.extend(confinement.options(dir)?);
    arguments.extend(sandbox_options(sandbox));
    if !help.contains("--no-hosts") {
        // buildah then writes a file, which the confinement replaces with the sandbox's.
        arguments.retain(|argument| argument != "--no-hosts");
    }
    arguments.push(path("context"));
    Ok(arguments)
}

/// Returns the options that make buildah run its steps in the sandbox.
fn sandbox_options(sandbox: &Sandbox) -> Vec<String> {
    let mut options = vec![format!("--cgroup-parent={}", sandbox.cgroup())];
    options.push(match sandbox.netns() {
        Some(netns) => format!("--network=ns:{}", netns.display()),
        None => "--network=host".to_owned(),
    });
    // The sandbox's own files replace those that buildah would write.
    for (name, without) in [("hosts", "--no-hosts"), ("resolv.conf", "--dns=none")] {
        if let Some(file) = sandbox.file(name) {
            options.push(without.to_owned());
            options.push(format!("--volume={}:/etc/{name}:ro", file.display()));
        }
    }
    options
}
