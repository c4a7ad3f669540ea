//! The known escapes from containers that a runc or crun has, by its version and by its package's changelog.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use subprocess::Call;

const PATIENCE: Duration = Duration::from_secs(10);
/// The places of the runc that Pontoon's archives and packages bring.
const OWN_RUNC: [&str; 2] = [
    "/usr/local/libexec/pontoon/runc",
    "/usr/libexec/pontoon/runc",
];
pub const RUNC_ADVICE: &str = "install Pontoon from a release's archive or package, which bring a current runc, or put one at \
    /usr/local/sbin/runc. To use this runtime all the same, name it in /etc/docker/daemon.json, as in {\"default-runtime\": \"runc\"}";

/// Finds the runc that was installed with Pontoon.
pub fn own_runc() -> Option<PathBuf> {
    OWN_RUNC
        .into_iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
}

/// Returns the CVEs of the escapes that this program has. There are none if it is another runtime, or does not tell its version.
pub fn runc_escapes(program: &Path) -> Vec<&'static str> {
    let said = output(program, &["--version"]).unwrap_or_default();
    let words = Vec::from_iter(said.split_whitespace());
    let mut escapes = match words[..] {
        ["runc", "version", version, ..] => escapes_of_runc_release(version),
        ["crun", "version", version, ..] => escapes_of_crun_release(version),
        _ => Vec::new(),
    };
    if !escapes.is_empty() {
        // Distributions correct an old release, and keep its number.
        let changelog = changelog(program).unwrap_or_default();
        escapes.retain(|cve| !changelog.contains(cve));
    }
    escapes
}

/// Returns the escapes of a release without further patches, as runc's advisories give them. `version` may be a package's.
pub fn escapes_of_runc_release(version: &str) -> Vec<&'static str> {
    let version = version.split_once(':').map_or(version, |(_, rest)| rest);
    let parts = version.split(['.', '-', '+', '~']);
    let numbers = Vec::from_iter(parts.map_while(|part| part.parse::<u32>().ok()));
    let [major, minor, patch, ..] = numbers[..] else {
        return Vec::new();
    };
    let is_corrected = match (major, minor, patch) {
        (1, 3, _) => patch >= 3,
        (1, 4, 0) => !["rc.1", "rc.2"].iter().any(|rc| version.contains(rc)),
        release => release >= (1, 2, 8),
    };
    let mut escapes = Vec::new();
    if (major, minor, patch) < (1, 1, 12) {
        escapes.push("CVE-2024-21626");
    }
    if !is_corrected {
        escapes.extend(["CVE-2025-31133", "CVE-2025-52565", "CVE-2025-52881"]);
    }
    escapes
}

fn escapes_of_crun_release(version: &str) -> Vec<&'static str> {
    let numbers = Vec::from_iter(
        version
            .split('.')
            .map_while(|part| part.parse::<u32>().ok()),
    );
    let is_old = !numbers.is_empty() && numbers[..] < [1, 28][..];
    Vec::from_iter(is_old.then_some("CVE-2026-47766"))
}

/// Returns the changelog of the package that has installed this program.
fn changelog(program: &Path) -> Option<String> {
    let program = program.canonicalize().ok()?;
    let program = program.to_str()?;
    let Some(owner) = output("dpkg-query", &["--search", program]) else {
        return output("rpm", &["--query", "--changelog", "--file", program]);
    };
    let (package, _) = owner.split_once(':')?;
    let file = format!("/usr/share/doc/{package}/changelog.Debian.gz");
    output("gzip", &["-dc", &file])
}

fn output(program: impl AsRef<Path>, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program.as_ref());
    command.args(arguments);
    let output = Call::new(command, PATIENCE).blocking_output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    output.status.success().then(|| text.into_owned())
}

#[test]
fn each_branch_of_runc_has_its_first_corrected_release() {
    for (version, count) in [
        ("1.0.0~rc93+ds1", 4),
        ("1.1.5+ds1", 4),
        ("1.1.12", 3),
        ("1.2.7", 3),
        ("4:1.2.5-3.el9", 3),
        ("1.2.8", 0),
        ("1.3.2+ds1-1", 3),
        ("1.3.3-0ubuntu1~24.04.2", 0),
        ("1.4.0-rc.2", 3),
        ("1.4.0-rc.3", 0),
        ("1.4.0", 0),
        ("1.5.0-rc.1", 0),
        ("unknown", 0),
    ] {
        assert_eq!(escapes_of_runc_release(version).len(), count, "{version}");
    }
}
