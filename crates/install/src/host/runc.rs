//! Gets a runc without known escapes: the release's own, or one from the host's package sources.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result, ensure};

use super::files::OWN_PROGRAM;
use super::packages;
use crate::run::{find, run};

/// The name of runc in a release's archive.
pub const IN_ARCHIVE: &str = "pontoon-runc";

/// Reads the runc that was unpacked beside this program.
pub fn beside_program() -> Result<Option<Vec<u8>>> {
    let program = std::env::current_exe()?;
    let path = program.with_file_name(IN_ARCHIVE);
    let Ok(file) = path.symlink_metadata() else {
        return Ok(None);
    };
    // In a folder such as /tmp, another user may have put it there.
    let owner = std::fs::metadata(OWN_PROGRAM)?.uid();
    ensure!(
        file.is_file() && file.uid() == owner && file.mode() & 0o002 == 0,
        "{} is not a file of this binary's owner alone: unpack the archive into a new directory",
        path.display()
    );
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(Some(bytes))
}

/// Whether the service would start containers with a runtime that has known escapes, as when a setting names it.
pub fn are_escapes_accepted() -> bool {
    run(OWN_PROGRAM, &["install", "--accepts-escapes"]).is_ok_and(|answer| answer == "true")
}

pub fn escapes() -> Vec<&'static str> {
    let program = find("runc").or_else(|| find("crun"));
    program.map_or_else(Vec::new, |program| engine::runc_escapes(&program))
}

/// Returns the package to ask for, by the lists that the host has now. A held package stays, and so does a runc that somebody
/// has installed in another way.
pub fn offer() -> Option<String> {
    let program = find("runc")?.canonicalize().ok()?;
    let program = program.to_str()?;
    if !packages::has_apt() {
        let owner = run("rpm", &["-q", "--queryformat=%{NAME}", "--file", program]).ok()?;
        let newer = run("dnf", &["-qy", "repoquery", "--upgrades", "runc"]).ok()?;
        return (owner == "runc" && !newer.is_empty()).then_some(owner);
    }
    let owner = run("dpkg-query", &["--search", program]).ok()?;
    let held = run("apt-mark", &["showhold", "runc"]).ok()?;
    if !owner.starts_with("runc:") || !held.is_empty() {
        return None;
    }
    choose(&run("apt-cache", &["policy", "runc"]).ok()?)
}

/// Takes what the sources offer, and fails if escapes remain.
pub fn correct() -> Result<()> {
    if escapes().is_empty() {
        return Ok(());
    }
    packages::update_lists();
    match offer() {
        Some(package) if packages::has_apt() => packages::install(&[&package], &mut Vec::new())?,
        Some(package) => drop(run("dnf", &["upgrade", "-y", &package])?),
        None => {}
    }
    let left = escapes();
    ensure!(
        left.is_empty(),
        "it still has {}: {}",
        left.join(", "),
        engine::RUNC_ADVICE
    );
    Ok(())
}

/// Chooses from the output of `apt-cache policy runc`: a corrected backport if apt's own candidate is not corrected, or else
/// that candidate if it is new, since it may have patches.
fn choose(policy: &str) -> Option<String> {
    let field = |name: &str| policy.split_once(name)?.1.split_whitespace().next();
    let installed = field("Installed:")?;
    let candidate = field("Candidate:")?;
    let is_corrected = |version: &str| engine::escapes_of_runc_release(version).is_empty();
    let mut backport = None;
    // The priority of the version that the following lines name the sources of. A pin makes it differ from all of theirs.
    let mut own_priority = "";
    let mut is_candidate = false;
    let mut is_pinned = true;
    // The version that the following lines name the sources of, if a backport of it would do.
    let mut is_wanted = false;
    for line in policy.lines() {
        let words = Vec::from_iter(line.split_whitespace().filter(|word| *word != "***"));
        match words[..] {
            [version, priority] if !version.ends_with(':') && !priority.starts_with('/') => {
                // These are apt's own priorities: installed or a backport, ordinary, and the default release.
                let is_usual = matches!(priority, "100" | "500" | "990");
                own_priority = priority;
                is_candidate = is_usual && version == candidate;
                is_wanted = is_usual && is_corrected(version);
            }
            [priority, ..] if is_candidate && priority == own_priority => is_pinned = false,
            [_, _, source, _, "Packages"] if is_wanted => {
                let suite = source.split('/').next();
                backport = backport.or(suite.filter(|suite| suite.ends_with("-backports")));
            }
            _ => {}
        }
    }
    match backport {
        Some(suite) if !is_pinned && !is_corrected(candidate) => Some(format!("runc/{suite}")),
        _ => (candidate != installed).then(|| "runc".to_owned()),
    }
}

#[test]
fn a_corrected_backport_wins_unless_the_user_has_pinned_runc() {
    let policy = "runc:
  Installed: 1.1.5+ds1-1
  Candidate: 1.1.5+ds1-1
  Version table:
     1.3.6+ds1-1 100
        100 http://mirror.test/debian bookworm-backports/main amd64 Packages
 *** 1.1.5+ds1-1 500
        500 http://mirror.test/debian bookworm/main amd64 Packages
        100 /var/lib/dpkg/status";
    assert_eq!(choose(policy).unwrap(), "runc/bookworm-backports");
    for (from, to, expected) in [
        ("1.3.6", "1.3.2", None),
        ("bookworm-backports", "unstable", None),
        ("ds1-1 100", "ds1-1 -1", None),
        ("ds1-1 500", "ds1-1 1001", None),
        ("ds1-1 500", "ds1-1 990", None),
        ("Candidate: 1.1.5", "Candidate: 1.2.8", Some("runc")),
    ] {
        let chosen = choose(&policy.replace(from, to));
        assert_eq!(chosen.as_deref(), expected, "{to}");
    }
}
