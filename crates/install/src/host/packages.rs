//! Gets the programs that the daemon needs from apt or dnf.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, bail};

use crate::run::{is_installed, run};

/// A new server often runs its first updates, and holds the lock meanwhile.
const WAIT_FOR_LOCK: &str = "-oDPkg::Lock::Timeout=600";
const CA_BUNDLES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
];

pub fn has_apt() -> bool {
    is_installed("apt-get")
}

/// RHEL 10 has no runc. The daemon then uses crun.
fn runtime() -> &'static str {
    if is_installed("runc") || has_apt() {
        return "runc";
    }
    if is_installed("crun")
        || run("dnf", &["-qy", "repoquery", "runc"]).is_ok_and(|found| found.is_empty())
    {
        return "crun";
    }
    "runc"
}

/// Returns the packages that the host lacks.
pub fn missing(has_own_runc: bool) -> Result<Vec<&'static str>> {
    let mut names = Vec::from_iter((!has_own_runc).then(runtime));
    names.retain(|name| !is_installed(name));
    if !has_apt() && !is_installed("dnf") {
        if !names.is_empty() {
            bail!(
                "this host has neither apt nor dnf: install {} first",
                names.join(" and ")
            );
        }
        return Ok(names);
    }
    if !is_installed("ps") {
        names.push(if has_apt() { "procps" } else { "procps-ng" });
    }
    if !CA_BUNDLES.iter().any(|file| Path::new(file).exists()) {
        names.push("ca-certificates");
    }
    Ok(names)
}

/// Returns the package with `apparmor_parser`, if containers would not start without it.
pub fn missing_apparmor() -> Option<&'static str> {
    let is_missing = has_apt() && engine::has_apparmor() && engine::apparmor_parser().is_none();
    is_missing.then_some("apparmor")
}

/// Returns the package with an init program for containers, unless the host has it.
pub fn missing_init() -> Option<&'static str> {
    let name = if has_apt() { "tini" } else { "catatonit" };
    (!is_installed(name)).then_some(name)
}

/// Whether Pontoon's .deb was removed, but not purged.
pub fn has_former() -> bool {
    run("dpkg-query", &["-W", "-f=${db:Status-Status}", "pontoon"])
        .is_ok_and(|status| status == "config-files")
}

pub fn purge_former() -> Result<()> {
    run_when_unlocked(
        "sh",
        &[
            "-ec",
            include_str!("../../../../packaging/host/purge-package.sh"),
        ],
    )
    .map(drop)
}

/// Installs packages. `new` gets those that were not there before, also if this fails.
pub fn install(names: &[&str], new: &mut Vec<String>) -> Result<()> {
    if !has_apt() {
        let absent = names
            .iter()
            .filter(|name| run("rpm", &["-q", name]).is_err());
        new.extend(absent.map(|name| name.to_string()));
        return run(
            "dnf",
            &[
                &["install", "-y", "--setopt=install_weak_deps=False"],
                names,
            ]
            .concat(),
        )
        .map(drop);
    }
    // One broken source need not be the one that has these packages.
    let broken_source = update_lists();
    let install = [
        &[
            "install",
            "-yq",
            "--no-install-recommends",
            "--no-remove",
            WAIT_FOR_LOCK,
        ],
        names,
    ]
    .concat();
    let plan = run("apt-get", &[&install[..], &["--simulate"]].concat());
    if let (Err(_), Some(cause)) = (&plan, broken_source) {
        bail!("cannot read the package lists: {cause:#}");
    }
    new.extend(new_in_plan(&plan?));
    run("apt-get", &install).map(drop)
}

/// Renews apt's lists once, and returns why that has failed. dnf renews its own.
pub fn update_lists() -> Option<&'static anyhow::Error> {
    static UPDATED: OnceLock<Result<String>> = OnceLock::new();
    if !has_apt() {
        return None;
    }
    let update = || run_when_unlocked("apt-get", &["update", "-q", "--error-on=any"]);
    UPDATED.get_or_init(update).as_ref().err()
}

/// dpkg and `apt-get update` do not wait for their locks.
fn run_when_unlocked(program: &str, arguments: &[&str]) -> Result<String> {
    for _ in 0..300 {
        match run(program, arguments) {
            Err(error) if error.to_string().contains(" lock ") => {
                std::thread::sleep(Duration::from_secs(2))
            }
            result => return result,
        }
    }
    run(program, arguments)
}

fn new_in_plan(plan: &str) -> impl Iterator<Item = String> {
    let steps = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
    // An upgrade has the present version in brackets first.
    steps
        .filter(|(_, rest)| rest.starts_with('('))
        .map(|(name, _)| name.into())
}

pub fn remove(names: &[String]) -> Result<()> {
    let names = Vec::from_iter(names.iter().map(String::as_str));
    if has_apt() {
        // Unlike apt, dpkg refuses to remove what another package has come to need.
        return run_when_unlocked("dpkg", &[&["--purge"], &names[..]].concat()).map(drop);
    }
    run("dnf", &[&["remove", "-y"], &names[..]].concat()).map(drop)
}

/// Returns `deb` or `rpm` if Pontoon itself is installed as such a package.
pub fn own_format() -> Option<&'static str> {
    if run("dpkg", &["--search", "/usr/bin/pontoon"]).is_ok() {
        return Some("deb");
    }
    run("rpm", &["--query", "--file", "/usr/bin/pontoon"])
        .is_ok()
        .then_some("rpm")
}

/// Fails if another package needs Pontoon's, where apt and dnf would remove that one too.
pub fn remove_own(is_dry_run: bool) -> Result<()> {
    let mut names = vec!["pontoon-docker", "pontoon"];
    if own_format() == Some("deb") {
        if is_dry_run {
            names.insert(0, "--dry-run");
        }
        return run_when_unlocked("dpkg", &[&["--remove"], &names[..]].concat()).map(drop);
    }
    names.retain(|name| run("rpm", &["--query", name]).is_ok());
    if is_dry_run {
        names.insert(0, "--test");
    }
    run("rpm", &[&["--erase"], &names[..]].concat()).map(drop)
}

/// Installs a file with a new package of Pontoon, which restarts the daemon.
pub fn upgrade_own(file: &str) -> Result<()> {
    if file.ends_with(".rpm") {
        return run(
            "rpm",
            &["--upgrade", "--replacepkgs", "--replacefiles", file],
        )
        .map(drop);
    }
    let keep_settings = "-oDPkg::Options::=--force-confold";
    let arguments = [
        "install",
        "-yq",
        "--reinstall",
        "--no-install-recommends",
        "--no-remove",
        WAIT_FOR_LOCK,
        keep_settings,
        file,
    ];
    run("apt-get", &arguments).map(drop)
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_upgraded_package_is_not_new() {
        let plan = "Inst libc6 [2.36-9] (2.36-10 Debian [amd64])\nInst runc (1.1.5 Debian [amd64])\nConf runc (1.1.5 Debian [amd64])";
        assert_eq!(Vec::from_iter(super::new_in_plan(plan)), ["runc"]);
    }
}
