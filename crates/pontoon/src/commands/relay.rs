//! `pontoon relay`: the process that the daemon starts to forward connections to published ports, where the kernel cannot do it
//! alone. Not meant to be called by users.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Arg, ArgMatches, Command, value_parser};

use crate::logging;

pub fn command() -> Command {
    Command::new("relay")
        .hide(true)
        .about("Forward connections to published ports (internal: started by the daemon)")
        .args(logging::process_flags())
        .arg(
            Arg::new("sandbox")
                .help("Network namespace of the routing mesh, to serve tasks that want a PROXY header; without it, serve ports of this host, read from standard input")
                .value_parser(value_parser!(PathBuf)),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    logging::start_process(matches)?;
    match matches.get_one::<PathBuf>("sandbox") {
        Some(sandbox) => userland_proxy::serve_proxy(sandbox),
        None => userland_proxy::serve_ports(),
    }
}
