//! `pontoon stand-in`: the process that announces this host's containers while the daemon is away.
//! Not meant to be called by users.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Arg, ArgMatches, Command, value_parser};
use serde::Deserialize;

use crate::daemon::follower;
use crate::logging;

#[derive(Deserialize)]
#[serde(untagged)]
enum Role {
    Gossip(peer_gossip::Role),
    Store(Box<kv_networks::Config>),
}

pub fn command() -> Command {
    Command::new("stand-in")
        .hide(true)
        .about("Announce containers while the daemon is away (internal: started by the daemon)")
        .args(logging::process_flags())
        .arg(
            Arg::new("follow")
                .long("follow")
                .value_name("EXEC_ROOT")
                .value_parser(value_parser!(PathBuf)),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    logging::start_process(matches)?;
    if let Some(exec_root) = matches.get_one::<PathBuf>("follow") {
        return follower::run(exec_root);
    }
    stand_in::serve(async |role: Role, host| match role {
        Role::Gossip(role) => peer_gossip::stand_in(role, host).await,
        Role::Store(config) => Ok(kv_networks::stand_in(*config, host).await?),
    })
}
