//! Reports the published ports that the host's firewall closes.

use crate::installation::Settings;
use crate::report::Report;
use crate::requests::get;

const CHECK: &str = "ports";

pub async fn check(report: &mut Report, host: &str, settings: Option<&Settings>) {
    // A daemon of the last release, which runs until its restart, does not know the request.
    let closed: Vec<engine_types::pontoon::ClosedPort> =
        get(host, "/pontoon/closed-ports").await.unwrap_or_default();
    let is_bypassed = settings.is_some_and(|settings| !settings.obeys_input_rules);
    for port in closed {
        let name = &port.port;
        let command = &port.opening_command;
        if is_bypassed {
            let text = format!(
                "strangers reach port {name}, which the host's firewall would close without firewall-policy=always"
            );
            report.warning(
                CHECK,
                text,
                &format!("to keep it open without that setting, run: {command}"),
            );
        } else {
            let text = format!(
                "the host's firewall closes port {name} to strangers; to open it, run: {command}"
            );
            report.ok(CHECK, text);
        }
    }
}
