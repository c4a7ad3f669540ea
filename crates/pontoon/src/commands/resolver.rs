//! `pontoon resolver`: the process that the daemon starts to answer containers' DNS queries. Not meant to be called by users.

use anyhow::Result;
use clap::{ArgMatches, Command};

use crate::logging;

pub fn command() -> Command {
    Command::new("resolver")
        .hide(true)
        .about("Answer containers' DNS queries (internal: started by the daemon)")
        .args(logging::process_flags())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    logging::start_process(matches)?;
    resolver_process::serve()
}
