//! Runs the programs of the host's firewall. All functions block: async code calls them in
//! `spawn_blocking`.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::Call;

const DEADLINE: Duration = Duration::from_secs(60);
const VERSION_DEADLINE: Duration = Duration::from_secs(5);
/// Waits five seconds for the lock of `iptables-legacy`.
const WAIT_FOR_LOCK: [&str; 2] = ["-w", "5"];

/// `iptables` or `ip6tables`, with either back end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Iptables {
    V4,
    V6,
    /// The legacy back end, on a host whose `iptables` does not use it.
    LegacyV4,
    LegacyV6,
}

impl Iptables {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn for_family(is_ipv6: bool) -> Self {
        if is_ipv6 { Self::V6 } else { Self::V4 }
    }

    pub fn program(self) -> &'static str {
        match self {
            Self::V4 => "iptables",
            Self::V6 => "ip6tables",
            Self::LegacyV4 => "iptables-legacy",
            Self::LegacyV6 => "ip6tables-legacy",
        }
    }

    /// Whether the kernel has a legacy table `filter` for this IP family. Listing the table would
    /// create it.
    pub fn has_legacy_filter(self) -> bool {
        let file = match self {
            Self::V4 | Self::LegacyV4 => "/proc/thread-self/net/ip_tables_names",
            Self::V6 | Self::LegacyV6 => "/proc/thread-self/net/ip6_tables_names",
        };
        std::fs::read_to_string(file).is_ok_and(|names| names.contains("filter"))
    }

    /// Returns the program for a legacy table `filter` that this program does not show. Packets
    /// have to pass the tables of both back ends.
    pub fn hidden_legacy(self) -> Option<Self> {
        if !self.has_legacy_filter() {
            return None;
        }
        let version = run(self.program(), &["--version"], "", VERSION_DEADLINE);
        if matches!(version, Ok(Some(text)) if !text.contains("nf_tables")) {
            return None;
        }
        match self {
            Self::V4 => Some(Self::LegacyV4),
            Self::V6 => Some(Self::LegacyV6),
            Self::LegacyV4 | Self::LegacyV6 => None,
        }
    }

    /// Runs one command, such as `-C` or `-A`, and returns its output, or `None` if the program is
    /// not installed. An exit status other than 0 is an error of the kind `Other`.
    pub fn run(self, arguments: &[&str]) -> io::Result<Option<String>> {
        run(
            self.program(),
            &[&WAIT_FOR_LOCK, arguments].concat(),
            "",
            DEADLINE,
        )
    }

    /// Like [`Self::list`], with the caller's own deadline.
    pub fn list_within(self, table: &str, deadline: Duration) -> io::Result<Option<String>> {
        if self == Self::V6 && !Path::new("/proc/sys/net/ipv6").exists() {
            return Ok(None);
        }
        let arguments = [&WAIT_FOR_LOCK[..], &["-t", table, "-S"]].concat();
        run(self.program(), &arguments, "", deadline)
    }

    /// Lists the policies, chains and rules of a table, as commands. Returns `None` on a host
    /// without the program or the IP family.
    pub fn list(self, table: &str) -> io::Result<Option<String>> {
        self.list_within(table, DEADLINE)
    }

    /// Runs commands in one transaction.
    pub fn change(self, table: &str, commands: &[String]) -> io::Result<()> {
        if commands.is_empty() {
            return Ok(());
        }
        let restore = format!("{}-restore", self.program());
        let arguments = [&WAIT_FOR_LOCK[..], &["--noflush"]].concat();
        let input = format!("*{table}\n{}\nCOMMIT\n", commands.join("\n"));
        run(&restore, &arguments, &input, DEADLINE)?;
        Ok(())
    }
}

/// Runs `firewall-cmd` and returns its output, or `None` if it is not installed.
pub fn firewall_cmd(arguments: &[&str]) -> io::Result<Option<String>> {
    run("firewall-cmd", arguments, "", DEADLINE)
}

fn run(
    program: &str,
    arguments: &[&str],
    input: &str,
    deadline: Duration,
) -> io::Result<Option<String>> {
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let mut command = Command::new(program);
    command.args(arguments);
    command.env("PATH", path.trim_start_matches(':'));
    let call = Call::new(command, deadline).input(input.as_bytes());
    let output = match call.blocking_output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        output => output?,
    };
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{program}: {}", reason.trim())));
    }
    Ok(Some(String::from_utf8_lossy_owned(output.stdout)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_an_error_and_a_missing_program_is_none() {
        let run = |program, input| run(program, &[], input, DEADLINE);
        assert_eq!(run("cat", "rules").unwrap().unwrap(), "rules");
        assert_eq!(run("/no/program", "").unwrap(), None);
        let error = run("sh", "echo bad rule >&2; exit 1").unwrap_err();
        assert_eq!(error.to_string(), "sh: bad rule");
    }
}
