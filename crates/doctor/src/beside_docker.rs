//! Checks a host that runs only Pontoon's networks, beside Docker.

use serde::Deserialize;

use crate::kernel;
use crate::report::Report;
use crate::requests::get;

/// `GET /info` of a daemon without an engine.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Info {
    beside_docker: Option<BesideDocker>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BesideDocker {
    problems: Vec<String>,
}

/// Returns false, and checks nothing, if the daemon has an engine.
pub async fn check(report: &mut Report, host: &str) -> bool {
    let info: Info = get(host, "/info").await.unwrap_or_default();
    let Some(BesideDocker { problems }) = info.beside_docker else {
        return false;
    };
    kernel::check(report);
    for text in problems {
        let text = text.trim_start_matches("WARNING: ");
        let (cause, advice) = text
            .split_once(". ")
            .unwrap_or((text, "see journalctl -u pontoon-mesh"));
        report.problem("docker", cause, advice);
    }
    report.otherwise_ok("docker", "it answers, and has the mesh's networks");
    true
}
