//! AppArmor: chooses a container's profile, and loads the default one.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use subprocess::Call;

use super::programs::find_program;
use crate::error::Doing;

const DEFAULT: &str = "docker-default";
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

/// The profile of `--security-opt apparmor=`.
fn chosen(host: &HostConfig) -> Option<&str> {
    let options = host.security_opt.iter().flatten();
    let mut names = options.filter_map(|o| o.strip_prefix("apparmor")?.strip_prefix(['=', ':']));
    names.next_back().filter(|name| !name.is_empty())
}

/// The container's profile. Empty if it gets none.
pub(crate) fn profile(host: &HostConfig) -> &str {
    match chosen(host) {
        Some(name) if is_enabled() => name,
        _ if parser().is_none() => "",
        _ if host.privileged => UNCONFINED,
        _ => DEFAULT,
    }
}

/// Tells the user that the chosen profile will not apply.
pub(crate) fn warning(host: &HostConfig) -> Option<String> {
    let name = chosen(host).filter(|name| *name != UNCONFINED && !is_enabled())?;
    Some(format!(
        "AppArmor is not enabled on this host: the profile {name} does not apply"
    ))
}

/// Returns the profile for the runtime's configuration, once it is in the kernel.
pub(crate) fn prepare(host: &HostConfig) -> Result<Option<String>> {
    let name = profile(host);
    if matches!(name, "" | UNCONFINED) {
        return Ok(None);
    }
    // Each time: `aa-remove-unknown` and `aa-teardown` unload it.
    let loaded = std::fs::read_to_string(LOADED).doing("list AppArmor's profiles")?;
    let mut names = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
    if !names.any(|(loaded, _)| loaded == name) {
        match parser() {
            Some(parser) if name == DEFAULT => load_default(&parser)?,
            _ => {
                return Err(Error::invalid(format!(
                    "the AppArmor profile {name:?} is not loaded: load it with apparmor_parser -r FILE"
                )));
            }
        }
    }
    Ok(Some(name.to_owned()))
}

/// Updates the default profile, also for the containers that run under it already. One that Docker
/// or an earlier release has left in the kernel may lack rules.
pub(crate) fn update_default() {
    if let Some(parser) = parser()
        && !has_administrators_default()
        && let Err(error) = load_default(&parser)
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

fn load_default(parser: &Path) -> Result<()> {
    let what = format!("load the AppArmor profile {DEFAULT}");
    let mut file = tempfile::NamedTempFile::new().doing(&what)?;
    // Newer parsers deny what a profile for their own version does not name.
    if Path::new("/etc/apparmor.d/abi/3.0").exists() {
        writeln!(file, "abi <abi/3.0>,").doing(&what)?;
    }
    file.write_all(include_bytes!("docker-default.apparmor"))
        .doing(&what)?;
    let mut command = Command::new(parser);
    command.args(["--replace", "--skip-cache"]).arg(file.path());
    let call = Call::new(command, PARSER_DEADLINE);
    let output = call.blocking_output().doing(&what)?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()).doing(what)
}
