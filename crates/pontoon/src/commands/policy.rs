//! `pontoon policy suggest`: prints the labels that allow what was seen, and nothing else.

use anyhow::{Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use flows::{Kind, Suggestion};
use serde_json::json;

use super::client::{format_arg, host_arg, wants_json};
use super::flows::{fetch, gaps, printable, recording_seconds};

pub fn command() -> Command {
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    Command::new("policy")
        .about("Work with the policies that say who may talk to whom")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("suggest")
                .about("Print the labels that allow just what `pontoon flows` has seen")
                .long_about(
                    "Print the labels that allow just what `pontoon flows` has seen.\n\n\
                     Run `pontoon flows` first, and use all parts of the application. The output is a stack or Compose file with nothing but \
                     labels: paste them into your own, or deploy both files together. What a policy has dropped is not allowed.",
                )
                .arg(Arg::new("stack").value_name("STACK").help("Only this stack or Compose project"))
                .arg(flag("outgoing", "Also limit where each service connects to"))
                .arg(flag("audit", "Add the label that only reports what would be dropped"))
                .arg(host_arg())
                .arg(format_arg().value_parser(["yaml", "json"]).default_value("yaml")),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let Some(("suggest", matches)) = matches.subcommand() else {
        return Ok(());
    };
    let traffic = fetch(matches, None)?;
    let mut suggestions = flows::suggest(&traffic);
    if let Some(stack) = matches.get_one::<String>("stack") {
        suggestions.retain(|suggestion| suggestion.stack == *stack);
        if suggestions.is_empty() {
            bail!(
                "no container of a stack or Compose project {stack} runs on a bridge or overlay network"
            );
        }
    }
    if traffic.flows.is_empty() {
        bail!(
            "no flow has been seen yet: they are recorded from now on, so use the application and ask again"
        );
    }
    gaps(&traffic).iter().for_each(|gap| eprintln!("{gap}"));
    eprintln!(
        "All flows have been recorded for {} s. What has not happened in that time is not allowed.",
        recording_seconds(&traffic)
    );
    let labels = |suggestion: &Suggestion| {
        let mut labels = vec![(policy::FROM, suggestion.from.clone())];
        labels.extend(
            matches
                .get_flag("outgoing")
                .then(|| (policy::TO, suggestion.to.clone())),
        );
        labels.extend(
            matches
                .get_flag("audit")
                .then(|| (policy::MODE, "audit".to_owned())),
        );
        labels
    };
    if wants_json(matches) {
        let json = |s: &Suggestion| json!({ "Stack": s.stack, "Name": s.name, "Labels": std::collections::BTreeMap::from_iter(labels(s)) });
        println!(
            "{}",
            serde_json::Value::from_iter(suggestions.iter().map(json))
        );
        return Ok(());
    }
    let files = suggestions
        .chunk_by(|a, b| a.stack == b.stack)
        .map(|stack| file(stack, labels));
    print!("{}", Vec::from_iter(files).join("---\n"));
    Ok(())
}

/// The YAML for one stack, or for those services and containers that are in none.
fn file(
    suggestions: &[Suggestion],
    labels: impl Fn(&Suggestion) -> Vec<(&'static str, String)>,
) -> String {
    let stack = suggestions.first().map_or("", |first| &first.stack);
    let title = if stack.is_empty() {
        "In no stack: use --label, or docker service update --label-add"
    } else {
        stack
    };
    let mut text = format!("# {}\nversion: \"3.8\"\nservices:\n", printable(title));
    for suggestion in suggestions {
        let name = &suggestion.name;
        let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        text += &format!(
            "  {}:\n",
            if is_plain {
                name.clone()
            } else {
                json!(name).to_string()
            }
        );
        // A service's labels change without new tasks.
        let (keys, indent) = match suggestion.kind {
            Kind::SwarmService => ("    deploy:\n      labels:\n", "        "),
            Kind::ComposeService | Kind::Container => ("    labels:\n", "      "),
        };
        text += keys;
        for (key, value) in labels(suggestion) {
            text += &format!("{indent}{key}: {}\n", json!(printable(&value)));
        }
    }
    text
}
