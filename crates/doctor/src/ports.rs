//! Reports the published ports that the host's firewall closes.

use engine_types::pontoon::ClosedPort;

use crate::installation::Settings;
use crate::report::Report;
use crate::requests::get;

const CHECK: &str = "ports";

pub async fn check(report: &mut Report, host: &str, settings: Option<&Settings>) {
    let closed: Vec<ClosedPort> = match get(host, "/pontoon/closed-ports").await {
        Ok(closed) => closed,
        // A daemon of the last release runs until its restart, and its ports bypass the firewall.
        Err(error) if error.is::<api_client::NoRoute>() => return,
        Err(error) => {
            let text =
                format!("cannot tell whether the firewall closes a published port: {error:#}");
            return report.warning(CHECK, text, "try the ports from another host");
        }
    };
    let is_bypassed = settings.is_some_and(|settings| !settings.obeys_input_rules);
    for port in closed {
        let name = &port.port;
        let command = &port.opening_command;
        if is_bypassed {
            let text = format!(
                "unknown clients reach port {name}, which the host's firewall would close without firewall-policy=always"
            );
            report.warning(
                CHECK,
                text,
                &format!("to keep it open without that setting, run: {command}"),
            );
        } else {
            let text = format!(
                "the host's firewall closes port {name} to unknown clients; to open it, run: {command}"
            );
            report.ok(CHECK, text);
        }
    }
}
