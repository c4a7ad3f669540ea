//! Generates `docs/reference.md` from [`command_line`], [`tables`] and `metrics.md`, and checks that the
//! committed page and the tables are complete.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};
use regex::Regex;

use crate::command_line;
use crate::settings::flags::{FLAGS, Support};

mod tables;

const REWRITE: &str = "UPDATE_REFERENCE=1 cargo test -p pontoon --lib reference";

fn page() -> String {
    let mut commands = Vec::new();
    collect_commands("pontoon", &command_line(), &mut commands);
    let index = commands.iter().map(|(name, command)| {
        let link = format!("[`{name}`](#{})", name.replace(' ', "-"));
        [link, escape(command.get_about())]
    });
    let options = tables::OPTIONS.iter().map(|&[name, on, values, effect]| {
        [&format!("`{name}`"), on, values, effect].map(String::from)
    });
    let mut blocks = vec![
        "# Reference".to_owned(),
        format!(
            "<!-- Generated from crates/pontoon/src/reference. To write it again: {REWRITE} -->"
        ),
        "[Commands](#commands) and their flags, [options and labels](#options-and-labels), \
         [ports](#ports) and [metrics](#metrics).\nFor everything else, use the `docker` command."
            .into(),
        "## Commands".into(),
        table(["Command", "What it does"], index),
    ];
    for (name, command) in &commands {
        blocks.extend(command_section(name, command));
    }
    blocks.extend([
        "## Options and labels".into(),
        "Pontoon adds these to Docker's options and labels. The first of \
         several values is the default. A request that adds a mistyped key is refused."
            .into(),
        table(["Name", "Where", "Values", "Effect"], options),
        "## Ports".into(),
        "Open the ports of the mode that you use between all of its hosts.".into(),
        table(
            ["Mode", "Port", "Traffic", "Set with"],
            tables::PORTS.iter().map(|row| row.map(String::from)),
        ),
        include_str!("metrics.md").trim_end().into(),
    ]);
    blocks.join("\n\n") + "\n"
}

/// Collects the commands that a user can run, with their full names.
fn collect_commands(name: &str, command: &Command, all: &mut Vec<(String, Command)>) {
    if !command.is_subcommand_required_set() {
        all.push((name.to_owned(), command.clone()));
    }
    for child in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        collect_commands(&format!("{name} {}", child.get_name()), child, all);
    }
}

fn command_section(name: &str, command: &Command) -> Vec<String> {
    let mut command = command.clone().bin_name(name).disable_help_flag(true);
    let usage = command.render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    let mut blocks = vec![format!("### {name}"), format!("`{usage}`")];
    let about = command.get_long_about().or(command.get_about()).unwrap();
    for paragraph in about.to_string().split("\n\n") {
        // Lists in help texts are aligned with spaces.
        blocks.push(if paragraph.contains('\n') {
            format!("```text\n{paragraph}\n```")
        } else {
            escape(Some(paragraph))
        });
    }
    let args = command.get_arguments().filter(|arg| !arg.is_hide_set());
    if name != "pontoon daemon" {
        let rows = args.map(|arg| [spelling(arg), description(arg)]);
        blocks.push(table(["Argument", "Meaning"], rows));
        return blocks;
    }
    let rows = args.map(|arg| {
        let flag = FLAGS.iter().find(|flag| arg.get_id() == flag.name);
        let flag = flag.filter(|flag| !["config-file", "validate"].contains(&flag.name));
        let key = flag.map(|flag| format!("`{}`", flag.key_name()));
        [spelling(arg), key.unwrap_or_default(), description(arg)]
    });
    let unsupported = FLAGS.iter().filter_map(|flag| {
        let (effect, reason) = match flag.support {
            Support::Full => return None,
            Support::Ignored(reason) => ("warning", reason),
            Support::Refused(reason) => ("error", reason),
        };
        Some([format!("`--{}`", flag.name), effect.into(), reason.into()])
    });
    blocks.extend([
        table(["Flag", "Key in `daemon.json`", "Meaning"], rows),
        "#### Flags of dockerd that are ignored or refused".into(),
        table(["Flag", "Result", "Reason"], unsupported),
    ]);
    blocks
}

fn spelling(arg: &Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(long)) => format!("`-{short}`, `--{long}`"),
        (None, Some(long)) => format!("`--{long}`"),
        (_, None) => {
            let name = arg.get_value_names().and_then(<[_]>::first);
            format!("`{}`", name.map_or(arg.get_id().as_str(), |n| n.as_str()))
        }
    }
}

/// Returns the help of an argument, with the notes that `--help` adds to it.
fn description(arg: &Arg) -> String {
    let mut text = arg.get_help().map_or_default(ToString::to_string);
    assert!(!text.is_empty(), "{} has no help", arg.get_id());
    if let Some(variable) = arg.get_env() {
        text += &format!(" [env: {}]", variable.display());
    }
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !values.is_empty() && !arg.is_hide_possible_values_set() {
            text += &format!(" [values: {}]", values.join(", "));
        }
        if let ([default], false) = (arg.get_default_values(), arg.is_hide_default_value_set()) {
            text += &format!(" [default: {}]", default.display());
        }
    }
    if matches!(arg.get_action(), ArgAction::Append) && !arg.is_positional() {
        text += " [repeatable]";
    }
    escape(Some(text))
}

/// Keeps Markdown from interpreting a help text.
fn escape(text: Option<impl ToString>) -> String {
    let text = text.map_or_default(|text| text.to_string());
    let special = ["|", "*", "<", "$", "~"].into_iter();
    special.fold(text, |text, sign| text.replace(sign, &format!("\\{sign}")))
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let head = format!("| {} |\n|{}", head.join(" | "), "---|".repeat(N));
    rows.fold(head, |text, row| format!("{text}\n| {} |", row.join(" | ")))
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Reads the program's Rust sources below a directory, without their tests.
fn read_sources(directory: &Path, sources: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if ["dev", "tests", "benches", "reference"].contains(&name) {
            continue;
        }
        if path.is_dir() {
            read_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            sources.extend(text.split("mod tests {").next().map(String::from));
        }
    }
}

/// Finds the `pontoon.*` names in a source file. They are string literals, or the constant
/// `PREFIX` followed by the first string of a match arm.
fn names_in(source: &str) -> Vec<String> {
    if !source.contains("\"pontoon.") {
        return Vec::new();
    }
    let find = |pattern| -> Vec<String> {
        let regex = Regex::new(pattern).unwrap();
        let found = regex.captures_iter(source);
        found.map(|found| found[1].to_owned()).collect()
    };
    let mut names = find(r#""(pontoon\.[\w.-]+)""#);
    for prefix in find(r#"const PREFIX: &str = "(pontoon\.[\w.-]*)""#) {
        let arms = find(r#"(?m)^ *\(?"([\w-]+)".* => "#);
        names.extend(arms.iter().map(|arm| format!("{prefix}{arm}")));
    }
    names
}

#[test]
fn page_is_up_to_date() {
    let path = repository().join("docs/reference.md");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    let is_current = fs::read_to_string(&path).is_ok_and(|text| text == page());
    assert!(
        is_current,
        "docs/reference.md is out of date. Run: {REWRITE}"
    );
}

#[test]
fn table_has_the_options_and_labels_of_the_code() {
    let mut sources = Vec::new();
    read_sources(&repository().join("crates"), &mut sources);
    let mut in_code: BTreeSet<_> = sources.iter().flat_map(|text| names_in(text)).collect();
    let units = ["pontoon.service", "pontoon.slice", "pontoon.socket"];
    in_code.retain(|name| !units.contains(&name.as_str()));
    // The code does not spell out the parts that the user chooses.
    let names = tables::OPTIONS.iter();
    let listed: BTreeSet<_> = names
        .map(|[name, ..]| name.replace("PORT.", "").replace("ID", ""))
        .collect();
    let is_listed = |name: &String| {
        let prefix = format!("{}.", name.trim_end_matches('.'));
        listed.contains(name) || listed.iter().any(|l| l.starts_with(&prefix))
    };
    let missing: Vec<_> = in_code.iter().filter(|name| !is_listed(name)).collect();
    assert!(
        missing.is_empty(),
        "add {missing:?} to crates/pontoon/src/reference/tables.rs"
    );
    let unknown: Vec<_> = listed.difference(&in_code).collect();
    assert!(unknown.is_empty(), "the code does not have {unknown:?}");
}

#[test]
fn no_listed_key_counts_as_mistyped() {
    for [name, ..] in tables::OPTIONS {
        assert_eq!(engine_types::own_labels::meant(name), None, "{name}");
    }
}
