//! `pontoon drift`: asks the running daemon what differs between the kernel's network state and the desired one.

use anyhow::Result;
use clap::{Arg, ArgMatches, Command, value_parser};
use engine_types::pontoon::Drift;

use super::client::{self, format_arg, local_host_arg, request_to, wants_json};
use super::table::Table;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::is_daemon_running;

pub fn command() -> Command {
    Command::new("drift")
        .about("Show where the kernel's network state differs from what the daemon wants")
        .long_about(
            "Show where the kernel's network state (links, routes, firewall rules …) differs from what the daemon wants. Changes \
             nothing.\n\n\
             The daemon repairs changes made by others within a second, so most differences only show in the HEALED count. To \
             try out a change by hand, stop the repairs for a while with --hold.\n\n\
             Without a daemon on this host, it asks pontoon subnet. Otherwise name its socket with --host.\n\n\
             Exits with status 1 if there is a difference.",
        )
        .arg(local_host_arg())
        .arg(format_arg())
        .arg(
            Arg::new("hold")
                .long("hold")
                .value_name("SECONDS")
                .value_parser(value_parser!(u64))
                .help("Before comparing, stop repairs for this many seconds (at most 600); 0 resumes them"),
        )
}

/// Returns whether there is no difference.
pub fn run(matches: &ArgMatches) -> Result<bool> {
    let agent = client::agent(matches).filter(|_| !is_daemon_running(KERNEL_MARK));
    let host = agent.unwrap_or_else(|| client::local_host(matches));
    if let Some(seconds) = matches.get_one::<u64>("hold") {
        request_to(
            &host,
            "POST",
            &format!("/pontoon/drift/hold?seconds={seconds}"),
        )?;
    }
    let body = request_to(&host, "GET", "/pontoon/drift")?;
    let drift: Drift = serde_json::from_slice(&body)?;
    match wants_json(matches) {
        true => println!("{}", serde_json::to_string(&drift)?),
        false => print!("{}", table(&drift)),
    }
    Ok(drift.differences.is_empty())
}

fn table(drift: &Drift) -> String {
    let Drift {
        wanted,
        applied,
        healed,
        failed,
        held_seconds,
        differences,
    } = drift;
    let counts = Table {
        widths: [10; 5],
        gap: 1,
    };
    let mut text = counts.line(["WANTED", "APPLIED", "HEALED", "FAILED", "DIFFERENT"]);
    text += &counts.line([
        *wanted,
        *applied,
        *healed,
        *failed,
        differences.len() as u64,
    ]);
    if *held_seconds > 0 {
        text += &format!("\nrepairs are stopped for another {held_seconds} s\n");
    }
    let table = Table {
        widths: [14, 0],
        gap: 1,
    };
    if !differences.is_empty() {
        text.push('\n');
        text += &table.line(["NAMESPACE", "DIFFERENCE"]);
    }
    for difference in differences {
        text += &table.line([&difference.netns, &difference.text]);
    }
    text
}

#[cfg(test)]
mod tests {
    use engine_types::pontoon::Difference;

    use super::*;

    #[test]
    fn prints_counts_and_differences() {
        let drift = Drift {
            wanted: 12,
            applied: 40,
            healed: 3,
            held_seconds: 9,
            differences: vec![Difference {
                netns: "ov-1".into(),
                text: "fdb x was missing".into(),
            }],
            ..Drift::default()
        };
        assert_eq!(
            table(&drift),
            "WANTED     APPLIED    HEALED     FAILED     DIFFERENT\n\
             12         40         3          0          1\n\n\
             repairs are stopped for another 9 s\n\n\
             NAMESPACE      DIFFERENCE\n\
             ov-1           fdb x was missing\n"
        );
    }
}
