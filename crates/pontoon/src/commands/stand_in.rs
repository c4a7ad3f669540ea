//! `pontoon stand-in`: the process that announces this host's containers while the daemon is away.
//! Not meant to be called by users.

use anyhow::Result;
use clap::{ArgMatches, Command};
use serde::Deserialize;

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
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    logging::start_process(matches)?;
    stand_in::serve(async |role: Role, endpoints| match role {
        Role::Gossip(role) => peer_gossip::stand_in(role, endpoints).await,
        Role::Store(config) => Ok(kv_networks::stand_in(*config, endpoints).await?),
    })
}
