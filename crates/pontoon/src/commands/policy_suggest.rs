//! `pontoon policy suggest`: prints the labels that allow what was seen, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use encodings::printable;
use engine_types::traffic::Traffic;
use flows::{Kind, Suggestion};
use serde_json::json;

use super::client::{format_arg, host_arg, scope_arg, wants_json};
use super::flows::{fetch, gaps, recording_seconds};
use super::stack_version::version_line;

pub fn command() -> Command {
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    let compose_file = Arg::new("compose-file")
        .long("compose-file")
        .short('c')
        .value_name("FILE")
        .help("Copy this stack file's version, so that both files can be deployed together [default: STACK.yml or STACK.yaml, if it exists]");
    Command::new("suggest")
        .about("Print the labels that allow just what `pontoon flows` has seen")
        .long_about(
            "Print the labels that allow just what `pontoon flows` has seen.\n\n\
             Run `pontoon flows` first, and use all parts of the application. The output is a stack or Compose file with nothing but \
             labels: paste them into your own, or deploy both files together. Comments say what was left out, and what may not repeat.",
        )
        .arg(Arg::new("stack").value_name("STACK").help("Only this stack or Compose project"))
        .arg(compose_file)
        .arg(flag("outgoing", "Also limit where each service connects to"))
        .arg(flag("audit", "Add the label that only reports what would be dropped"))
        .arg(scope_arg())
        .arg(host_arg())
        .arg(format_arg().value_parser(["yaml", "json"]).default_value("yaml"))
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let stack = matches.get_one::<String>("stack");
    let version = version_line(matches.get_one("compose-file"), stack)?;
    let traffic = fetch(matches, Default::default())?;
    let mut suggestions = flows::suggest(&traffic);
    if let Some(stack) = stack {
        suggestions.retain(|suggestion| suggestion.stack == *stack);
        if suggestions.is_empty() {
            bail!(
                "no container of a stack or Compose project {stack} runs on a bridge or overlay network"
            );
        }
    }
    if matches.get_flag("outgoing")
        && let Some(one) = suggestions.iter().find(|one| one.is_beside_docker)
    {
        bail!(
            "pontoon.allow.to cannot be enforced beside Docker, which runs {}: leave --outgoing out",
            printable(&one.name)
        );
    }
    if traffic.flows.is_empty() {
        bail!(
            "no flow has been seen yet: they are recorded from now on, so use the application and ask again"
        );
    }
    let mut header = String::new();
    for gap in gaps(&traffic)
        .into_iter()
        .chain(blind_spots(&traffic, stack))
    {
        let line = format!("The view is partial. {}.", printable(&gap));
        eprintln!("{line}");
        header += &format!("# {line}\n");
    }
    header += &version;
    eprintln!(
        "All flows have been recorded for {} s. What has not happened in that time, such as a start or a nightly job, is not allowed.",
        recording_seconds(&traffic)
    );
    for one in &suggestions {
        for (key, _, notes) in labels(matches, one) {
            for note in notes {
                eprintln!("{}", printable(&format!("{key} of {}: {note}", one.name)));
            }
        }
    }
    if wants_json(matches) {
        let objects = suggestions.iter().map(|one| object(matches, one));
        println!("{}", serde_json::Value::from_iter(objects));
        return Ok(());
    }
    let stacks = suggestions.chunk_by(|a, b| a.stack == b.stack);
    let files = Vec::from_iter(stacks.map(|stack| file(matches, stack, &header)));
    if files.len() > 1 {
        eprintln!("The output covers several stacks: name one to get a file that can be deployed.");
    }
    print!("{}", files.join("---\n"));
    Ok(())
}

/// Returns the reasons why suggested rules may be wrong or missing, in addition to [`gaps`].
fn blind_spots(traffic: &Traffic, stack: Option<&String>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut list = |text: &str, names: BTreeSet<&str>| {
        if !names.is_empty() {
            lines.push(format!("{text}: {}", Vec::from_iter(names).join(", ")));
        }
    };
    if traffic.silent.is_empty() && !traffic.is_from_worker {
        let asked = BTreeSet::from_iter(traffic.nodes.iter().map(|node| &*node.address));
        let paths = traffic.nodes.iter().flat_map(|node| &node.paths);
        let hosts = BTreeSet::from_iter(paths.map(|path| &*path.address));
        list("Run this command on the other hosts too", &hosts - &asked);
    }
    let keys = || traffic.flows.iter().map(|flow| &flow.key);
    let untracked = keys().filter(|key| key.reason == flows::TABLE_FULL);
    list(
        "Connections are missing, because the connection table was full for",
        untracked.map(|key| flows::observer(key).name()).collect(),
    );
    let running = BTreeSet::from_iter(traffic.endpoints.iter().map(|own| own.party.name()));
    let absent = keys()
        .flat_map(|key| [&key.from, &key.to])
        .filter(|party| stack.is_none_or(|stack| party.stack == *stack))
        .map(|party| &*party.service)
        .filter(|service| !service.is_empty() && !running.contains(service));
    list(
        "Services that are not seen running get no labels",
        absent.collect(),
    );
    lines
}

/// Returns the key, the value and the warnings of each label that the flags ask for.
fn labels<'a>(
    matches: &ArgMatches,
    Suggestion { from, to, .. }: &'a Suggestion,
) -> Vec<(&'static str, &'a str, &'a [String])> {
    let mut labels = vec![(policy::FROM, &*from.rules, &*from.notes)];
    if matches.get_flag("outgoing") {
        labels.push((policy::TO, &*to.rules, &*to.notes));
    }
    if matches.get_flag("audit") {
        labels.push((policy::MODE, "audit", &[]));
    }
    labels
}

fn object(matches: &ArgMatches, suggestion: &Suggestion) -> serde_json::Value {
    let mut values = BTreeMap::new();
    let mut all_notes = Vec::new();
    for (key, value, notes) in labels(matches, suggestion) {
        values.insert(key, value);
        all_notes.extend(notes.iter().map(|note| format!("{key}: {note}")));
    }
    json!({ "Stack": suggestion.stack, "Name": suggestion.name, "Labels": values, "Notes": all_notes })
}

/// Returns the YAML for one stack, or for the services and containers that are in none.
fn file(matches: &ArgMatches, suggestions: &[Suggestion], header: &str) -> String {
    let stack = suggestions.first().map_or("", |first| &first.stack);
    let title = if stack.is_empty() {
        "In no stack: use --label, or docker service update --label-add"
    } else {
        stack
    };
    let mut text = format!("# {}\n{header}services:\n", printable(title));
    for suggestion in suggestions {
        text += &format!("  {}:\n", yaml_key(&suggestion.name));
        // A service's labels change without new tasks.
        let (keys, indent) = match suggestion.kind {
            Kind::SwarmService => ("    deploy:\n      labels:\n", "        "),
            Kind::ComposeService | Kind::Container => ("    labels:\n", "      "),
        };
        text += keys;
        for (key, value, notes) in labels(matches, suggestion) {
            for note in notes {
                text += &format!("{indent}# {}\n", printable(note));
            }
            text += &format!("{indent}{key}: {}\n", json!(printable(value)));
        }
    }
    text
}

/// Quotes a name unless YAML 1.1 reads it as a string.
fn yaml_key(name: &str) -> String {
    let reserved = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
        && !reserved.contains(&&*name.to_ascii_lowercase());
    if is_plain {
        name.into()
    } else {
        json!(name).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_a_host_without_a_swarm_is_called_partial() {
        let traffic: Traffic = serde_json::from_str(
            r#"{"Nodes": [{"Name": "h1", "Address": "192.0.2.1", "Paths": [{"Address": "192.0.2.2"}]}],
                "Flows": [{"From": {"Service": "cron"}, "Connections": 1}]}"#,
        )
        .unwrap();
        assert_eq!(
            blind_spots(&traffic, None),
            [
                "Run this command on the other hosts too: 192.0.2.2",
                "Services that are not seen running get no labels: cron",
            ]
        );
    }
}
