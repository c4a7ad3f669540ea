//! Reads the host's firewall while a user waits.

use std::io;
use std::time::Duration;

use subprocess::firewall::Iptables;

const DEADLINE: Duration = Duration::from_secs(10);

/// Lists the table `filter`, which is empty on a host without the program.
pub fn filter_rules(program: Iptables) -> io::Result<String> {
    Ok(program.list_within("filter", DEADLINE)?.unwrap_or_default())
}
