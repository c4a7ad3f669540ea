//! AppArmor: chooses a container's profile, and loads the default one.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use serde_json::Value;
use subprocess::Call;

use super::programs::find_program;
use crate::config::Defaults;
use crate::error::Doing;

const DEFAULT: &str = "docker-default";
/// The default for containers whose user has chosen a seccomp profile, which then decides about [`REFUSED_FAMILIES`].
const WITH_SOCKETS: &str = "docker-default-sockets";
const REFUSED_FAMILIES: &str =
    "vsock appletalk atmsvc ax25 caif econet ipx irda isdn netrom rose wanpipe";
const UNCONFINED: &str = "unconfined";
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
/// The kernel loads a profile in one write, so a parser that is killed leaves nothing behind.
const PARSER_DEADLINE: Duration = Duration::from_secs(5 * 60);

/// Whether the kernel enforces profiles. Inside a container, they are the outer host's matter.
pub fn is_enabled() -> bool {
    Path::new(LOADED).exists() && std::env::var_os("container").is_none()
}

/// The program that loads profiles, on a host where containers get one.
pub fn parser() -> Option<PathBuf> {
    let paths = ["/sbin/apparmor_parser", "apparmor_parser"];
    is_enabled().then(|| paths.into_iter().find_map(find_program))?
}

/// The profile of `--security-opt KIND=`.
fn chosen<'a>(host: &'a HostConfig, kind: &str) -> Option<&'a str> {
    let options = host.security_opt.iter().flatten();
    let mut names = options.filter_map(|o| o.strip_prefix(kind)?.strip_prefix(['=', ':']));
    names.next_back().filter(|name| !name.is_empty())
}

/// The container's profile. Empty if it gets none.
pub(crate) fn profile<'a>(host: &'a HostConfig, defaults: &'a Defaults) -> &'a str {
    let has_own_seccomp = chosen(host, "seccomp").unwrap_or(&defaults.seccomp) != "builtin";
    match chosen(host, "apparmor") {
        _ if !is_enabled() => "",
        Some(name) => name,
        _ if host.privileged => UNCONFINED,
        _ if !defaults.apparmor.is_empty() => &defaults.apparmor,
        _ if has_own_seccomp && !has_administrators_default() => WITH_SOCKETS,
        _ => DEFAULT,
    }
}

/// The profile of a running container, which an earlier release may have chosen.
pub(crate) fn profile_in(bundle: &Path) -> Option<String> {
    if !is_enabled() {
        return None;
    }
    let spec: Value =
        serde_json::from_slice(&std::fs::read(bundle.join("config.json")).ok()?).ok()?;
    Some(spec["process"]["apparmorProfile"].as_str()?.to_owned())
}

/// Tells the user that the chosen profile will not apply.
pub(crate) fn warning(host: &HostConfig) -> Option<String> {
    let name = chosen(host, "apparmor").filter(|name| *name != UNCONFINED && !is_enabled())?;
    Some(format!(
        "AppArmor is not enabled on this host: the profile {name} does not apply"
    ))
}

/// Returns the profile for the runtime's configuration, once it is in the kernel.
pub(crate) fn prepare(host: &HostConfig, defaults: &Defaults) -> Result<Option<String>> {
    let name = profile(host, defaults);
    if matches!(name, "" | UNCONFINED) {
        return Ok(None);
    }
    // Each time: `aa-remove-unknown` and `aa-teardown` unload it.
    let loaded = std::fs::read_to_string(LOADED).doing("list AppArmor's profiles")?;
    let mut names = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
    if !names.any(|(loaded, _)| loaded == name) {
        if ![DEFAULT, WITH_SOCKETS].contains(&name) {
            return Err(Error::invalid(format!(
                "the AppArmor profile {name:?} is not loaded: load it with apparmor_parser -r FILE"
            )));
        }
        let parser = parser().ok_or_else(|| {
            Error::system(
                "AppArmor is enabled, but apparmor_parser is missing: install the package apparmor. To run \
                 without a profile, use --security-opt apparmor=unconfined, or the setting apparmor-profile",
            )
        })?;
        load(&parser, name, name == WITH_SOCKETS)?;
    }
    Ok(Some(name.to_owned()))
}

/// Updates the default profile, also for the containers that run under it already. One that Docker
/// or an earlier release has left in the kernel may lack rules.
///
/// `containers` are the settings and bundles of those that run. Up to 0.4.0, they got the default profile also where they now get
/// [`WITH_SOCKETS`], and they must not lose their sockets.
pub(crate) fn update_default(containers: &[(HostConfig, PathBuf)], defaults: &Defaults) {
    let needs_sockets = containers.iter().any(|(host, bundle)| {
        profile(host, defaults) == WITH_SOCKETS
            && profile_in(bundle).is_some_and(|name| name == DEFAULT)
    });
    if needs_sockets {
        tracing::warn!(
            "AppArmor does not refuse vsock yet: restart the containers that have their own seccomp profile or none, and then the daemon"
        );
    }
    if let Some(parser) = parser()
        && !has_administrators_default()
        && let Err(error) =
            load(&parser, DEFAULT, needs_sockets).and(load(&parser, WITH_SOCKETS, true))
    {
        tracing::warn!(%error, "failed to update the default AppArmor profile");
    }
}

fn has_administrators_default() -> bool {
    let defines_default = |line: &str| {
        let words = line.split_whitespace().map(|word| word.trim_matches('"'));
        words.take(2).eq(["profile", DEFAULT])
    };
    let files = std::fs::read_dir("/etc/apparmor.d").into_iter().flatten();
    let mut texts = files
        .flatten()
        .flat_map(|file| std::fs::read_to_string(file.path()));
    texts.any(|text| text.lines().any(defines_default))
}

fn load(parser: &Path, name: &str, with_sockets: bool) -> Result<()> {
    let what = format!("load the AppArmor profile {name}");
    let mut file = tempfile::NamedTempFile::new().doing(&what)?;
    // Newer parsers deny what a profile for their own version does not name.
    if Path::new("/etc/apparmor.d/abi/3.0").exists() {
        writeln!(file, "abi <abi/3.0>,").doing(&what)?;
    }
    let mut denials = String::new();
    if !with_sockets {
        denials.extend(
            REFUSED_FAMILIES
                .split(' ')
                .map(|family| format!("deny network {family},\n")),
        );
    }
    let text = include_str!("docker-default.apparmor")
        .replace("NAME", name)
        .replace("#FAMILIES", &denials);
    file.write_all(text.as_bytes()).doing(&what)?;
    let mut command = Command::new(parser);
    command.args(["--replace", "--skip-cache"]).arg(file.path());
    let call = Call::new(command, PARSER_DEADLINE);
    let output = call.blocking_output().doing(&what)?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()).doing(what)
}
