//! `pontoon policy ls`: lists the effective rules of each service and container.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command};
use encodings::printable;
use engine_types::policies::{EffectivePolicy, Policies, Rule};

use super::client::{format_arg, host_arg, request, scope_arg, scope_query, wants_json};
use super::names::{WORKLOADS, name_of};
use super::table::Table;

const HEADER: [&str; 5] = ["NAME", "NETWORK", "MODE", "FROM", "TO"];

pub fn command() -> Command {
    Command::new("ls")
        .about("List the rules of each service and container, and which are open")
        .long_about(
            "List the rules of each service and container, and which are open.\n\n\
             The rules include those of the network. A peer that is on none of the owner's networks is marked as not found. \
             On a manager, the list covers the whole swarm. Stopped containers do not count.",
        )
        .arg(Arg::new("name").value_name("NAME").help("Only this stack, Compose project, service or container"))
        .arg(scope_arg())
        .arg(host_arg())
        .arg(format_arg())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let body = request(
        matches,
        "GET",
        &format!("/pontoon/policies?{}", scope_query(matches)?),
    )?;
    let Policies {
        mut policies,
        silent,
        is_from_worker,
    } = serde_json::from_slice(&body)?;
    if is_from_worker {
        eprintln!("This worker knows only its own containers: ask a manager for the whole swarm");
    }
    if !silent.is_empty() {
        let nodes = printable(&silent.join(", "));
        eprintln!("No containers from {nodes}: down, or running Docker");
    }
    if let Some(name) = matches.get_one::<String>("name") {
        let has_name = |policy: &EffectivePolicy| policy.stack == *name || policy.name == *name;
        if policies.iter().any(has_name) {
            policies.retain(has_name);
        } else {
            let found = name_of(matches, &WORKLOADS, name)?.unwrap_or_default();
            // A task has its service's policy.
            let service = found
                .split('.')
                .next()
                .filter(|_| found.matches('.').count() == 2);
            policies.retain(|policy| policy.name == found || Some(&*policy.name) == service);
        }
        if policies.is_empty() {
            bail!("no stack, Compose project, service or running container is named {name}");
        }
    }
    let text = if wants_json(matches) {
        serde_json::to_string(&policies)? + "\n"
    } else {
        table(&policies)
    };
    if let Err(error) = std::io::stdout().write_all(text.as_bytes())
        && error.kind() != ErrorKind::BrokenPipe
    {
        return Err(error.into());
    }
    let mut printed = BTreeSet::new();
    for policy in &policies {
        for warning in &policy.warnings {
            if printed.insert((&policy.name, warning)) {
                eprintln!(
                    "WARNING: {}: {}",
                    printable(&policy.name),
                    printable(warning)
                );
            }
        }
    }
    Ok(())
}

/// Returns a table with one line for each rule.
fn table(policies: &[EffectivePolicy]) -> String {
    let mut rows = vec![HEADER.map(String::from)];
    for policy in policies {
        let network = if policy.network.is_empty() {
            "-"
        } else {
            &policy.network
        };
        let columns = [
            vec![policy.name.clone()],
            vec![network.to_owned()],
            vec![policy.mode.clone()],
            cells(policy.from.as_deref()),
            cells(policy.to.as_deref()),
        ];
        for line in 0..columns.iter().map(Vec::len).max().unwrap_or_default() {
            let cell =
                |column: &Vec<String>| printable(column.get(line).map_or("", String::as_str));
            rows.push(columns.each_ref().map(cell));
        }
    }
    let mut table = Table {
        widths: [0; 5],
        gap: 2,
    };
    table.fit(&rows);
    rows.into_iter().map(|row| table.line(row)).collect()
}

fn cells(rules: Option<&[Rule]>) -> Vec<String> {
    let cell = |rule: &Rule| {
        if rule.unmatched.is_empty() {
            return rule.text.clone();
        }
        format!("{} (not found: {})", rule.text, rule.unmatched.join(", "))
    };
    match rules {
        None => vec!["any".into()],
        Some([]) => vec!["none".into()],
        Some(rules) => rules.iter().map(cell).collect(),
    }
}
