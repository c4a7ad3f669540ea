//! `pontoon policy`: the commands about policies.

use anyhow::Result;
use clap::{ArgMatches, Command};

use super::{policy_ls, policy_suggest};

pub fn command() -> Command {
    Command::new("policy")
        .about("Work with the policies that say who may talk to whom")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(policy_ls::command())
        .subcommand(policy_suggest::command())
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    match matches.subcommand() {
        Some(("ls", matches)) => policy_ls::run(matches),
        Some(("suggest", matches)) => policy_suggest::run(matches),
        _ => Ok(()),
    }
}
