//! `pontoon swarm volumes`: which node has which volume.

use anyhow::Result;
use clap::ArgMatches;
use engine_types::pontoon::VolumeCopy;

use super::client::{request, wants_json};
use super::table::{Table, print_all, printable};

pub fn run(matches: &ArgMatches) -> Result<()> {
    let copies: Vec<VolumeCopy> =
        serde_json::from_slice(&request(matches, "GET", "/pontoon/volumes")?)?;
    if wants_json(matches) {
        return Ok(print_all(&(serde_json::to_string(&copies)? + "\n"))?);
    }
    let mut rows = vec![["VOLUME", "NODE", "DATA", "USED BY"].map(String::from)];
    for copy in copies {
        let node = if copy.is_removed {
            format!("{} (removed)", copy.node)
        } else {
            copy.node
        };
        let data = copy
            .has_data
            .map_or("unknown", |has_data| if has_data { "yes" } else { "none" });
        rows.push([&copy.name, &node, data, &copy.users.join(", ")].map(printable));
    }
    let mut table = Table {
        widths: [0; 4],
        gap: 3,
    };
    table.fit(&rows);
    Ok(print_all(&String::from_iter(
        rows.into_iter().map(|row| table.line(row)),
    ))?)
}
