//! Lists the rules of iptables, with a short deadline.

use std::io;
use std::time::Duration;

use subprocess::firewall::Iptables;

use crate::report::Report;

const DEADLINE: Duration = Duration::from_secs(10);

/// Lists the table `filter`, which is empty on a host without the program.
pub fn filter_rules(program: Iptables) -> io::Result<String> {
    Ok(program.list_within("filter", DEADLINE)?.unwrap_or_default())
}

/// Reports that the rules cannot be read, unless an earlier check has said the same.
pub fn report_unreadable(report: &mut Report, error: &io::Error) {
    let text = format!("cannot read the rules: {error}");
    if report.findings().iter().all(|finding| finding.text != text) {
        report.problem("firewall", text, "make iptables -S work");
    }
}
