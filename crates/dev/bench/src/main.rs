//! Compares Pontoon and Docker: the same steps in labs of two or three hosts, medians, and their ratio. Figures of
//! mixed swarms compare one host of each engine with two of Docker's. Bridges and their names are compared
//! with Debian's podman (netavark and aardvark-dns), too.
//!
//! Both engines are driven by the same client (the stock `docker` CLI, or the same HTTP request), use the same image and
//! the same runtime (runc), and look up no registry. Traffic between hosts stays on one segment. A figure is the median of
//! its rounds. The rounds of the engines alternate, and the ratio is the median of the rounds' ratios, so that a machine
//! that speeds up or slows down favours nobody.
//!
//! `bench PONTOON [--format table|json] [--only WORD]…`; `bench dns-load SERVER NAME`, `tcp-serve HOW PORT`,
//! `tcp-load ADDRESS CLIENTS` and `tcp-connects ADDRESS CLIENTS` are this program inside a container's network namespace.
//! `bench scale --help` lists the measurements of large hosts and swarms,
//! `bench anywhere --help` those of a swarm behind NATs, and
//! `bench one-engine --help` those of the whole swarm as one engine.

#![forbid(unsafe_code)]

mod anywhere;
mod api;
mod balance;
mod bare_tunnel;
mod bridge;
mod commands;
mod crowd;
mod dns;
mod encrypted;
mod engine;
mod failover;
mod filtered;
mod flannel;
mod measures;
mod memory;
mod mixed;
mod name_server;
mod one_engine;
mod podman;
mod process;
mod publish;
mod pull;
mod registry;
mod report;
mod scale;
mod service;
mod sharing;
mod start;
mod statistics;
mod traffic;
mod two_hundred;
mod vpn;
mod world;

use std::collections::{BTreeMap, btree_map::Entry};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};

use engine::{Engine, Engines};
use measures::{MEASURES, Measure, Other, Take};
use report::{Report, Row};
use world::World;

const USAGE: &str = "usage: bench PONTOON [--format table|json] [--only WORD]…";

struct Args {
    binary: PathBuf,
    json: bool,
    /// Parts of figures' names. Empty for all figures.
    only: Vec<String>,
}

impl Args {
    fn parse(mut args: impl Iterator<Item = String>) -> Result<Self> {
        let mut binary = None;
        let (mut json, mut only) = (false, Vec::new());
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--format" => {
                    json = match args.next().as_deref() {
                        Some("json") => true,
                        Some("table") => false,
                        _ => bail!("--format wants table or json"),
                    }
                }
                "--only" => only.push(
                    args.next()
                        .context("--only wants a word of a figure's name")?,
                ),
                _ if binary.is_none() && !arg.starts_with('-') => binary = Some(PathBuf::from(arg)),
                _ => bail!(USAGE),
            }
        }
        let binary = binary.context(USAGE)?.canonicalize()?;
        Ok(Self { binary, json, only })
    }
}

/// The labs, each started when it is first needed.
struct Worlds {
    binary: PathBuf,
    up: BTreeMap<Vec<Engine>, World>,
}

impl Worlds {
    fn get(&mut self, engines: &Engines) -> Result<&World> {
        match self.up.entry(engines.to_vec()) {
            Entry::Occupied(world) => Ok(world.into_mut()),
            Entry::Vacant(place) => {
                eprintln!("starting a lab: {engines:?}");
                Ok(place.insert(World::new(&self.binary, engines)?))
            }
        }
    }

    /// Returns a row for each engine that Pontoon is compared with.
    fn take(&mut self, measure: &Measure) -> Result<Vec<Row>> {
        let others = measure.others.iter().map(|other| match *other {
            Other::Engine(engine) => (vec![engine; measure.ours.len()], measure.take),
            Other::Ours(_, take) => (measure.ours.to_vec(), take),
        });
        let all: Vec<(Vec<Engine>, Take)> = [(measure.ours.to_vec(), measure.take)]
            .into_iter()
            .chain(others)
            .collect();
        let mut figures = vec![Vec::new(); all.len()];
        for round in 1..=measure.rounds {
            for ((engines, take), figures) in all.iter().zip(&mut figures) {
                let world = self.get(engines)?;
                eprint!("{} {round}/{}, {world}: ", measure.name, measure.rounds);
                let figure = take(world);
                eprintln!("{:.3?}", figure.as_ref().ok());
                figures.push(figure.with_context(|| format!("{world}: {}", measure.name))?);
            }
        }
        let mut figures = figures.into_iter();
        let ours = figures.next().unwrap_or_default();
        let row = |(other, theirs): (&Other, Vec<_>)| {
            Row::new(
                measure.name,
                measure.unit,
                measure.aim,
                &other.name(),
                &ours,
                &theirs,
            )
        };
        Ok(measure.others.iter().zip(figures).map(row).collect())
    }
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words[..] {
        ["scale", ..] => return scale::run(&args),
        ["anywhere", ..] => return anywhere::run(&args),
        ["one-engine", ..] => return one_engine::run(&args),
        ["dns-load", server, name] => return dns::load(server, name).map(|load| load.print()),
        ["tcp-serve", how, port] => return balance::serve(how, port),
        ["tcp-load", to, clients] => {
            return balance::ask(to, clients).map(|figure| println!("{figure}"));
        }
        ["tcp-connects", to, clients] => {
            return balance::connect_again_and_again(to, clients)
                .map(|figure| println!("{figure}"));
        }
        _ => {}
    }
    let args = Args::parse(args.into_iter())?;
    let wanted =
        |m: &&Measure| args.only.is_empty() || args.only.iter().any(|w| m.name.contains(w));
    let mut worlds = Worlds {
        binary: args.binary,
        up: BTreeMap::new(),
    };
    let mut report = Report::default();
    for measure in MEASURES.iter().filter(wanted) {
        if let Some(module) = measure.needs.filter(|module| !engine::kernel_has(module)) {
            let name = measure.name;
            eprintln!(
                "left out, this kernel has no {module} (make vm-bench runs one that has): {name}"
            );
            continue;
        }
        // Failures are reported at the end. The other figures are still printed.
        match worlds.take(measure) {
            Ok(rows) => report.rows.extend(rows),
            Err(error) => report.failures.push(format!("{error:#}")),
        }
    }
    match args.json {
        true => report.print_json(),
        false => report.print_table(),
    }
    let left: Vec<_> = worlds.up.into_values().flat_map(World::down).collect();
    if !left.is_empty() {
        bail!("left behind: {}", left.join(", "));
    }
    if !report.failures.is_empty() {
        bail!("no figure: {}", report.failures.join("; "));
    }
    Ok(())
}
