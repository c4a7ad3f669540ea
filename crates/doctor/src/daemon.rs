//! Checks that the daemon runs, and that it takes part in its swarm.

use engine_types::{swarm, system};

use crate::installation::Installation;
use crate::report::Report;
use crate::requests::get;

/// A finding names at most this many containers.
const MAX_NAMED: usize = 5;

pub fn check_running(report: &mut Report, installation: &Installation) {
    let root = &installation.data_root;
    let advice = "systemctl start pontoon; if that fails, journalctl -u pontoon says why";
    if installation.is_daemon_running {
        return report.otherwise_ok("daemon", "it runs");
    }
    // The check of other engines reports that Docker runs, with other advice.
    if installation.is_dockerd_running {
        return;
    }
    if engine::offline::database(root).exists() {
        report.problem("daemon", "it is stopped", advice);
    } else {
        let text = format!("it has not run yet with the data root {}", root.display());
        report.warning("daemon", text, advice);
    }
}

/// Reports the warnings of `docker info` about the data root, the networks, and what the daemon waits for.
pub fn check_warnings(report: &mut Report, info: &system::Info) {
    let of_swarm = info.swarm.warnings.as_ref();
    for warning in info.warnings.iter().flatten() {
        let text = warning.trim_start_matches("WARNING: ");
        let (cause, advice) = text.split_once(". ").unwrap_or((text, ""));
        if cause.starts_with("subnet ") {
            report.warning("routing", cause, advice);
        } else if cause.starts_with("IPv6 clients ") {
            report.warning("firewall", cause, advice);
        } else if cause.starts_with("overlay traffic crosses ") {
            report.warning("encryption", cause, advice);
        } else if cause.starts_with("the data root") {
            report.problem("disk", cause, advice);
        } else if cause.starts_with("another host has taken ") {
            report.problem("networks", cause, advice);
        } else if cause.contains(" is waiting: ") {
            report.problem("daemon", text, "see the daemon's log");
        } else if of_swarm.is_some_and(|all| all.contains(warning)) {
            report.warning("swarm", cause, advice);
        }
    }
}

/// Reports the containers that were created before logs had a default limit.
pub async fn check_logs(report: &mut Report, host: &str) {
    // A daemon of the last release, which runs until its restart, does not know the request.
    let names = api_client::optional(get(host, "/pontoon/unlimited-logs").await);
    let names: Vec<String> = report
        .known("logs", "the limits of logs", names)
        .unwrap_or_default();
    if names.is_empty() {
        return;
    }
    let mut named = names[..names.len().min(MAX_NAMED)].join(", ");
    if names.len() > MAX_NAMED {
        named += &format!(" and {} more", names.len() - MAX_NAMED);
    }
    report.warning(
        "logs",
        format!("the logs of these containers from Docker or an older release grow without limit: {named}"),
        "create them again, as with docker compose up --force-recreate or docker service update --force",
    );
}

/// `swarm` is that section of `docker info`. `listing` is the error of `docker node ls`, if any.
pub fn check_swarm(report: &mut Report, swarm: &swarm::Info, listing: Option<&anyhow::Error>) {
    const CHECK: &str = "swarm";
    const QUORUM: &str = "check that more than half of the managers run, are unlocked and can be \
                          reached, and see the daemon's log";
    let error = swarm.error.as_str();
    match swarm.local_node_state.as_str() {
        "" | "inactive" => {}
        "locked" => report.problem(CHECK, "this manager is locked", "docker swarm unlock"),
        // No field tells this: only the text of the managers' refusal.
        _ if error.contains("was removed from swarm") => report.problem(
            CHECK,
            "this node was removed from its swarm",
            "run docker swarm leave, with --force on a former manager, and join again",
        ),
        "error" => report.problem(
            CHECK,
            format!("this node cannot take part in its swarm: {error}"),
            "remove that cause and restart the daemon; a worker can also leave and join again",
        ),
        _ if !error.is_empty() => {
            report.problem(CHECK, format!("this node reports: {error}"), QUORUM)
        }
        "pending" => report.warning(CHECK, "this node still waits for a manager", QUORUM),
        _ => {
            if let Some(error) = listing
                && swarm.control_available
            {
                let text = format!("this manager cannot list the nodes: {error}");
                report.problem(CHECK, text, QUORUM);
            }
            report.otherwise_ok(CHECK, "this node is active");
        }
    }
}
