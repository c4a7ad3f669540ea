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
    #[serde(default)]
    warnings: Vec<String>,
}

fn cause_and_advice(text: &str) -> (&str, &str) {
    let text = text.trim_start_matches("WARNING: ");
    text.split_once(". ")
        .unwrap_or((text, "see journalctl -u pontoon-mesh"))
}

/// Returns false, and checks nothing, if the daemon has an engine.
pub async fn check(report: &mut Report, host: &str) -> bool {
    let info: Info = get(host, "/info").await.unwrap_or_default();
    let Some(BesideDocker { problems, warnings }) = info.beside_docker else {
        return false;
    };
    kernel::check(report);
    for text in problems {
        let (cause, advice) = cause_and_advice(&text);
        report.problem("docker", cause, advice);
    }
    for text in warnings {
        let (cause, advice) = cause_and_advice(&text);
        report.warning("names", cause, advice);
    }
    report.otherwise_ok("docker", "it answers, and has the mesh's networks");
    true
}
