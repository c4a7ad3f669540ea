//! Checks a host that runs only Pontoon's networks, beside Docker.

use serde_json::Value;

use crate::kernel;
use crate::report::Report;
use crate::requests::get;

/// Returns false, and checks nothing, if the daemon has an engine.
pub async fn check(report: &mut Report, host: &str) -> bool {
    let info: Value = get(host, "/info").await.unwrap_or_default();
    let Some(problems) = info["BesideDocker"]["Problems"].as_array() else {
        return false;
    };
    kernel::check(report);
    for text in problems.iter().filter_map(Value::as_str) {
        let text = text.trim_start_matches("WARNING: ");
        let (cause, advice) = text
            .split_once(". ")
            .unwrap_or((text, "see journalctl -u pontoon-mesh"));
        report.problem("docker", cause, advice);
    }
    report.otherwise_ok("docker", "it answers, and has the mesh's networks");
    true
}
