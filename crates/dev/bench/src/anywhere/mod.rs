//! Swarms whose nodes are behind NATs (`pontoon swarm anywhere`).

mod first_packet;
mod rates;
mod recovery;
mod swarm;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};

use crate::report::Report;
use crate::versions;

#[derive(Parser)]
#[command(name = "bench anywhere", about = "Measures a swarm behind NATs")]
struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// The parts to measure
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "first-packet,recovery,rates"
    )]
    only: Vec<Part>,
    /// Rounds of each figure
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u8).range(1..))]
    rounds: u8,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    FirstPacket,
    Recovery,
    Rates,
}

/// `args` begin with the word `anywhere`.
pub fn run(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    let binary = options.pontoon.canonicalize()?;
    let mut report = Report::default();
    for part in options.only {
        let rows = match part {
            Part::FirstPacket => first_packet::rows(&binary, options.rounds),
            Part::Recovery => recovery::rows(&binary, options.rounds),
            Part::Rates => rates::rows(&binary, options.rounds),
        };
        report.add(rows);
    }
    report.print_table(&versions::describe(&binary));
    report.ensure_complete()
}
