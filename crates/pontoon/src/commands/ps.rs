//! `pontoon ps`: the containers of all nodes of a swarm.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use clap::{Arg, ArgAction, ArgMatches, Command};
use encodings::{percent, printable};
use engine_types::container::Summary;
use engine_types::from_reply;
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{format_arg, host_arg, request, wants_json};
use super::table::{Table, print_all};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    /// Untyped, because the JSON format prints all fields.
    containers: Vec<Value>,
    warnings: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Row {
    node: String,
    #[serde(flatten)]
    container: Summary,
}

pub fn command() -> Command {
    Command::new("ps")
        .about("List the containers of all nodes of the swarm, on a manager")
        .arg(
            Arg::new("all")
                .long("all")
                .short('a')
                .action(ArgAction::SetTrue)
                .help("Also list containers that do not run"),
        )
        .arg(
            Arg::new("filter")
                .long("filter")
                .short('f')
                .value_name("KEY=VALUE")
                .action(ArgAction::Append)
                .help("Filter of `docker ps`, such as name=web"),
        )
        .arg(format_arg())
        .arg(host_arg())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    let mut filters = BTreeMap::<_, Vec<_>>::new();
    for filter in matches.get_many::<String>("filter").into_iter().flatten() {
        let (key, value) = filter
            .split_once('=')
            .with_context(|| format!("invalid filter {filter:?}: want KEY=VALUE"))?;
        filters.entry(key).or_default().push(value);
    }
    let filters = percent::encode(&json!(filters).to_string());
    let path = format!(
        "/pontoon/containers?all={}&filters={filters}",
        matches.get_flag("all")
    );
    let listing: Listing = serde_json::from_slice(&request(matches, "GET", &path)?)?;
    for warning in &listing.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    let text = if wants_json(matches) {
        format!("{:#}\n", Value::from(listing.containers))
    } else {
        table(&listing.containers)
    };
    Ok(print_all(&text)?)
}

fn table(containers: &[Value]) -> String {
    let mut rows = vec![["NODE", "NAME", "CONTAINER ID", "IMAGE", "STATUS"].map(String::from)];
    for row in containers {
        // One node's invalid row must not hide the others.
        let Ok(Row { node, container }) = from_reply(row) else {
            eprintln!("warning: a node has sent an invalid row: --format json shows it");
            continue;
        };
        let names = container.names.into_iter().flatten();
        // The other names are those of legacy links.
        let name = names
            .min_by_key(|name| name.matches('/').count())
            .unwrap_or_default();
        rows.push([
            node,
            name.trim_start_matches('/').to_owned(),
            container.id.chars().take(12).collect(),
            container.image.split('@').take(1).collect(),
            container.status,
        ]);
    }
    rows[1..].sort();
    let mut table = Table {
        widths: [0; 5],
        gap: 3,
    };
    table.fit(&rows);
    rows.into_iter().map(|row| table.line(row)).collect()
}
