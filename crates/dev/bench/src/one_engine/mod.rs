//! The whole swarm as one engine: commands through a manager, and images without a registry.
//!
//! Each part has a lab of its own, in which every node is a real daemon.

mod commands;
mod images;
mod swarm;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};

use crate::report::Report;
use crate::versions;

#[derive(Parser)]
#[command(
    name = "bench one-engine",
    about = "Measures the whole swarm as one engine"
)]
struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// The parts to measure
    #[arg(long, value_delimiter = ',', default_value = "exec,ps,images")]
    only: Vec<Part>,
    /// Nodes for `docker ps`
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u8).range(2..=200))]
    nodes: u8,
    /// Layers of the image, 40 MiB each
    #[arg(long, default_value_t = 25, value_parser = value_parser!(u64).range(2..=100))]
    layers: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    Exec,
    Ps,
    Images,
}

/// `args` begin with the word `one-engine`.
pub fn run(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    let binary = options.pontoon.canonicalize()?;
    let mut report = Report::default();
    for part in options.only {
        let rows = match part {
            Part::Exec => commands::exec(&binary),
            Part::Ps => commands::ps(&binary, options.nodes.into()),
            Part::Images => images::transfer(&binary, options.layers),
        };
        report.add(rows);
    }
    report.print_table(&versions::describe(&binary));
    report.ensure_complete()
}
