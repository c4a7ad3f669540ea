//! Lists the rules of iptables, with a short deadline, and checks the legacy tables.

use std::io;
use std::time::Duration;

use netstate::iptables::{accepts_our_bridges, drops_by_default};
use subprocess::firewall::Iptables;

use crate::report::Report;

const DEADLINE: Duration = Duration::from_secs(10);

/// Lists the table `filter`, which is empty on a host without the program.
pub fn filter_rules(program: Iptables) -> io::Result<String> {
    Ok(program.list_within("filter", DEADLINE)?.unwrap_or_default())
}

/// Checks the legacy tables that `iptables -S` does not show. `will_accept` says that the daemon is
/// stopped, and will accept its bridges when it starts.
pub fn check_legacy(report: &mut Report, will_accept: bool) {
    for legacy in Iptables::BOTH
        .into_iter()
        .filter_map(Iptables::hidden_legacy)
    {
        let program = legacy.program();
        match legacy.list_within("filter", DEADLINE) {
            Ok(Some(rules)) => {
                if will_accept || !drops_by_default(&rules) || accepts_our_bridges(&rules) {
                    continue;
                }
                let text = format!(
                    "the chain FORWARD of {program} drops by default, and lacks Pontoon's rules"
                );
                let advice = format!(
                    "leave firewall-accept on in the settings, or accept each bridge with {program}"
                );
                // Containers may have no IPv6, and the administrator may accept each bridge.
                if legacy == Iptables::LegacyV6 || rules.contains("-A FORWARD -i docker0 -j ACCEPT")
                {
                    report.warning("firewall", text, &advice);
                } else {
                    report.problem("firewall", text, &advice);
                }
            }
            Ok(None) => {
                let text = format!(
                    "{program} is missing, and its table filter may drop containers' packets"
                );
                report.warning("firewall", text, &format!("install {program}"));
            }
            Err(error) => report_unreadable(report, &error),
        }
    }
}

/// Reports that the rules cannot be read, unless an earlier check has said the same.
pub fn report_unreadable(report: &mut Report, error: &io::Error) {
    let text = format!("cannot read the rules: {error}");
    if report.findings().iter().all(|finding| finding.text != text) {
        report.problem("firewall", text, "make iptables -S work");
    }
}
