//! `pontoon swarm volumes` and `move`: which node has which volume.

use anyhow::{Result, bail};
use clap::ArgMatches;
use encodings::{percent, printable};
use engine_types::pontoon::{MoveProgress, VolumeCopy};
use tokio::io::AsyncBufReadExt as _;

use super::client::{TIMEOUT, block_on, host, wants_json};
use super::table::{Table, print_all};

pub fn run(matches: &ArgMatches) -> Result<()> {
    let host = host(matches)?;
    let (body, warnings) = block_on(api_client::list(&host, "/pontoon/volumes", TIMEOUT))?;
    for warning in warnings {
        eprintln!("warning: {}", printable(&warning));
    }
    let copies: Vec<VolumeCopy> = serde_json::from_slice(&body)?;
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
        let data = match copy.has_data {
            Some(true) if copy.is_moved => "old",
            Some(true) => "yes",
            Some(false) => "none",
            None => "unknown",
        };
        rows.push([&copy.name, &node, data, &copy.users.join(", ")].map(String::from));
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

pub fn run_move(matches: &ArgMatches) -> Result<()> {
    let argument = |name| {
        percent::encode(matches.get_one::<String>(name).map_or("", String::as_str)).to_string()
    };
    let path = format!(
        "/pontoon/move?slot={}&to={}",
        argument("slot"),
        argument("to")
    );
    let host = host(matches)?;
    block_on(async {
        let mut lines = api_client::post_and_follow(&host, &path).await?.lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let progress: MoveProgress = serde_json::from_str(&line)?;
            if !progress.error.is_empty() {
                bail!("{}", printable(&progress.error));
            }
            print_all(&(printable(&progress.status) + "\n"))?;
            if progress.is_done {
                return Ok(());
            }
        }
        bail!("the manager has stopped answering. One whole copy is in use: repeat the command")
    })
}
