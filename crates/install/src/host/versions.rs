//! Compares this program with the one that a host has.
//!
//! A running cluster upgrades only from the release before. Stored data opens from every release.

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::pontoon::MeshHost;
use engine_types::swarm;
use engine_types::system::Info;
use subprocess::systemctl::property;

use super::files::{OWN_PROGRAM, PROGRAM};
use super::steps::is_running;
use crate::protocol::{get, release};
use crate::run::run;

/// The oldest release whose hosts work beside those of this one.
const OLDEST_PEER: &str = "0.6.0";

/// Whether the unit runs a copy of this very program.
pub fn runs_this_program(unit: &str) -> bool {
    let running = std::fs::read(format!("/proc/{}/exe", property(unit, "MainPID")));
    running.is_ok_and(|running| std::fs::read(OWN_PROGRAM).is_ok_and(|own| own == running))
}

pub fn numbers(version: &str) -> Vec<u32> {
    version
        .split('.')
        .map_while(|number| number.parse().ok())
        .collect()
}

/// Fails if a release, such as `0.4.0`, is later than this one.
pub fn refuse_downgrade(installed: &str) -> Result<()> {
    let own = env!("CARGO_PKG_VERSION");
    ensure!(
        numbers(installed) <= numbers(own),
        "Pontoon {installed} is installed, whose data {own} may not be able to open"
    );
    Ok(())
}

/// Returns the release of the program in `/usr/local`, if one is there.
pub fn installed_release() -> Option<String> {
    let version = run(PROGRAM, &["--version"]).ok()?;
    version.split(' ').nth(1).map(str::to_owned)
}

/// Fails if the program in `/usr/local` is of a later release.
pub fn check_installed() -> Result<()> {
    refuse_downgrade(&installed_release().unwrap_or_default())
}

fn is_too_old(release: &str) -> bool {
    numbers(release) < numbers(OLDEST_PEER)
}

/// Fails if a host of that release cannot be in one cluster with a host of this one.
pub fn check_peer(release: &str) -> Result<()> {
    ensure!(
        !is_too_old(release),
        "it runs Pontoon {release}, which does not work beside this release: first upgrade it to {OLDEST_PEER}, with that release's binary"
    );
    Ok(())
}

/// Fails if a node is too old, even one that is down: it may come back.
pub fn check_nodes(nodes: &[swarm::Node]) -> Result<()> {
    let mut outdated = Vec::new();
    for node in nodes {
        let description = &node.description;
        if let Some(release) = release(&description.engine.engine_version)
            && is_too_old(&release)
        {
            let name = description.hostname.escape_debug();
            outdated.push(format!("{name} ({})", release.escape_debug()));
        }
    }
    ensure!(
        outdated.is_empty(),
        "these nodes do not work beside this release: {}. First upgrade them to {OLDEST_PEER}, with that release's binary, or remove them with pontoon node rm",
        outdated.join(", ")
    );
    Ok(())
}

/// Fails if this host's daemon runs in a cluster that is too old for this program. Returns advice if the host may skip a release.
pub async fn check_cluster() -> Result<Option<String>> {
    const STOP_ALL: &str = "a running cluster upgrades one release at a time (to skip one, stop Pontoon on all its hosts first)";
    // A package's previous binary is gone by now, so only its daemon tells the release.
    let installed = installed_release();
    // A request would make systemd start a daemon that is stopped.
    if !is_running() {
        return Ok(installed.as_deref().and_then(reboot_advice));
    }
    let daemon = api_client::local_daemon();
    let Ok(info) = get::<Info>(&daemon, "/info").await else {
        if let Some(installed) = installed.filter(|release| is_too_old(release)) {
            bail!(
                "Pontoon {installed} does not say whether this host is in a cluster, which must not skip a release: stop pontoon.socket and pontoon.service first"
            );
        }
        return Ok(None);
    };
    let running = release(&info.server_version);
    let Some(running) = running.as_deref().or(installed.as_deref()) else {
        return Ok(None);
    };
    if has_peers(&daemon, &info).await {
        check_peer(running).context(STOP_ALL)?;
        // Without a quorum, the manager cannot tell. The upgrade may be what mends it.
        if info.swarm.control_available
            && let Ok(nodes) = get::<Vec<swarm::Node>>(&daemon, "/nodes").await
        {
            check_nodes(&nodes).context(STOP_ALL)?;
        }
    }
    Ok(reboot_advice(running))
}

fn reboot_advice(previous: &str) -> Option<String> {
    is_too_old(previous).then(|| {
        format!("Reboot this host after the upgrade: this release cannot take over the running processes of {previous}")
    })
}

/// Whether the daemon may share a swarm, a mesh or an external store with another host.
async fn has_peers(daemon: &str, info: &Info) -> bool {
    let is_only_node = info.swarm.control_available && info.swarm.nodes == 1;
    if info.swarm.local_node_state != "inactive" && !is_only_node {
        return true;
    }
    let Ok(mesh) = api_client::optional(get::<Vec<MeshHost>>(daemon, "/pontoon/mesh").await) else {
        return true;
    };
    !info.cluster_store.is_empty() || mesh.is_some_and(|hosts| hosts.len() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = env!("CARGO_PKG_VERSION");

    #[test]
    fn only_a_later_release_is_kept() {
        for earlier in ["", "0.1.0", OWN] {
            assert!(refuse_downgrade(earlier).is_ok(), "{earlier}");
        }
        assert!(refuse_downgrade("0.100.0").is_err());
    }

    /// The two are the same from a release until the version is raised for the next one.
    #[test]
    fn the_oldest_peer_is_the_release_before() {
        let own = numbers(OWN);
        let oldest = numbers(OLDEST_PEER);
        assert_eq!(own[0], oldest[0]);
        assert!(
            (oldest[1]..=oldest[1] + 1).contains(&own[1]),
            "set OLDEST_PEER to the release before {OWN}"
        );
    }

    #[test]
    fn a_larger_step_is_refused_with_the_way() {
        for release in ["0.1.0", "0.4.0", "0.5.0", "0.5.12", "nonsense"] {
            let refusal = check_peer(release).unwrap_err().to_string();
            assert!(refusal.contains(&format!("upgrade it to {OLDEST_PEER}")));
        }
        for release in [OLDEST_PEER, OWN, "0.10.0"] {
            check_peer(release).unwrap();
        }
    }

    #[test]
    fn every_old_node_is_named_and_none_of_dockers() {
        let node = |(name, state, version): (&str, &str, &str)| -> swarm::Node {
            let description =
                serde_json::json!({"Hostname": name, "Engine": {"EngineVersion": version}});
            let node = serde_json::json!({"Status": {"State": state}, "Description": description});
            serde_json::from_value(node).unwrap()
        };
        let last = format!("28.5.2+pontoon.{OLDEST_PEER}");
        let nodes = [
            ("last", "ready", &*last),
            ("docker", "ready", "20.10.24"),
            ("joining", "unknown", ""),
            ("h1", "ready", "28.5.2+pontoon.0.5.0"),
            ("h2", "down", "28.5.2+pontoon.0.1.0"),
        ];
        let nodes = nodes.map(node);
        check_nodes(&nodes[..3]).unwrap();
        let refusal = check_nodes(&nodes).unwrap_err().to_string();
        assert!(refusal.contains(": h1 (0.5.0), h2 (0.1.0). First"));
    }
}
