//! Takes the figures of [`MEASURES`], for Pontoon and its peers or for two builds of Pontoon.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, value_parser};

use crate::engine::{self, Engine};
use crate::measures::{Aim, MEASURES, Measure, Other};
use crate::meter::Cost;
use crate::report::{Format, Report, Row};
use crate::world::{Take, World};
use crate::{chart, versions};

#[derive(Parser)]
#[command(
    name = "bench",
    about = "Compares Pontoon with its peers, and fails if a figure is missing",
    after_help = "More measurements: bench everyday, bench scale, bench anywhere, bench one-engine"
)]
struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// Compare with this build of Pontoon instead of the peers; the same one shows the noise
    #[arg(long, value_name = "PONTOON")]
    against: Option<PathBuf>,
    /// Only the figures with this text in their name; can be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// The figures that need the kernel's IPVS, ESP, WireGuard or flowtables, instead of the others
    #[arg(long)]
    kernel_peers: bool,
    /// The most rounds of each figure
    #[arg(long, value_parser = value_parser!(u8).range(1..))]
    rounds: Option<u8>,
    /// Draw the main ratios into this SVG file; --only adds other figures to those
    #[arg(long, value_name = "FILE", conflicts_with_all = ["against", "kernel_peers"])]
    chart: Option<PathBuf>,
    /// Print the names of the figures, and measure nothing
    #[arg(long)]
    list: bool,
    /// How the figures are printed
    #[arg(long, default_value = "table")]
    format: Format,
}

/// The program of `--against` if the lab runs that, and the engines of its hosts.
type Setup = (Option<PathBuf>, Vec<Engine>);

/// One side of a comparison.
struct Side {
    name: String,
    setup: Setup,
    take: Take,
    figures: Vec<f64>,
    cost: Cost,
}

pub fn run() -> Result<()> {
    let mut options = Options::parse();
    let measures = options.measures()?;
    if options.list {
        for measure in measures {
            match options.format {
                Format::Table => println!("{}", measure.name),
                Format::Json => println!("{}", serde_json::json!({"Name": measure.name})),
            }
        }
        return Ok(());
    }
    for path in options.against.iter_mut().chain([&mut options.pontoon]) {
        let absolute = path.canonicalize();
        *path = absolute.with_context(|| format!("cannot find {}", path.display()))?;
    }
    // Each lab is started when it is first needed.
    let mut worlds = BTreeMap::new();
    let mut report = Report::default();
    for measure in measures {
        report.add(take(&options, measure, &mut worlds).context(measure.name));
        worlds.values_mut().try_for_each(World::tidy)?;
    }
    let mut versions = versions::describe(&options.pontoon);
    let runtimes = BTreeSet::from_iter(worlds.values().filter_map(World::runtime));
    versions.extend(runtimes.iter().map(|runtime| format!("; {runtime}")));
    if let Some(other) = &options.against {
        versions += &format!("; the other build is {}", other.display());
    }
    if !options.kernel_peers && options.only.is_empty() {
        eprintln!("make bench PARTS=vm compares with the kernel's IPVS, ESP and WireGuard");
    }
    report.print(options.format, &versions);
    let left: Vec<_> = worlds.into_values().flat_map(World::down).collect();
    report.ensure_complete()?;
    if let Some(file) = &options.chart {
        std::fs::write(file, chart::draw(&report)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    ensure!(left.is_empty(), "left behind: {}", left.join(", "));
    Ok(())
}

impl Options {
    fn measures(&self) -> Result<Vec<&'static Measure>> {
        let mut measures: Vec<_> = MEASURES.iter().collect();
        measures.retain(|measure| measure.needs.is_some() == self.kernel_peers);
        for text in &self.only {
            ensure!(
                measures.iter().any(|measure| measure.name.contains(text)),
                "no figure has {text:?} in its name: see --list and --kernel-peers"
            );
        }
        let is_drawn = |name| self.chart.is_some() && chart::BARS.iter().any(|bar| bar.0 == name);
        if !self.only.is_empty() || self.chart.is_some() {
            measures.retain(|measure| {
                is_drawn(measure.name) || self.only.iter().any(|text| measure.name.contains(text))
            });
        }
        Ok(measures)
    }

    /// Returns Pontoon's side first.
    fn sides(&self, measure: &Measure) -> Vec<Side> {
        let side = |name: &str, binary: Option<&PathBuf>, engines: &[Engine], take| Side {
            name: name.to_owned(),
            setup: (binary.cloned(), engines.to_vec()),
            take,
            figures: Vec::new(),
            cost: Cost::default(),
        };
        let mut sides = vec![side("Pontoon", None, measure.ours, measure.take)];
        if let Some(binary) = &self.against {
            sides.push(side(
                "other build",
                Some(binary),
                measure.ours,
                measure.take,
            ));
            return sides;
        }
        for other in measure.others {
            sides.push(match *other {
                Other::Engine(engine) => {
                    let engines = vec![engine; measure.ours.len()];
                    side(&format!("{engine:?}"), None, &engines, measure.take)
                }
                Other::Ours(route, take) => side(route, None, measure.ours, take),
            });
        }
        sides
    }
}

/// Returns a row for each side that Pontoon is compared with.
fn take(
    options: &Options,
    measure: &Measure,
    worlds: &mut BTreeMap<Setup, World>,
) -> Result<Vec<Row>> {
    // Only the peers need the module.
    if options.against.is_none()
        && let Some(module) = measure.needs
    {
        ensure!(
            engine::kernel_has(module),
            "this kernel has no {module}; make bench PARTS=vm runs one that has"
        );
    }
    let mut sides = options.sides(measure);
    let rounds = measure.rounds.min(options.rounds.unwrap_or(u8::MAX).into());
    for round in 1..=rounds {
        let mut order = Vec::from_iter(&mut sides);
        if round % 2 == 0 {
            order.reverse();
        }
        for side in order {
            let world = match worlds.entry(side.setup.clone()) {
                Entry::Occupied(world) => world.into_mut(),
                Entry::Vacant(place) => {
                    let (binary, engines) = &side.setup;
                    eprintln!("starting a lab: {engines:?}");
                    place.insert(World::new(
                        binary.as_ref().unwrap_or(&options.pontoon),
                        engines,
                    )?)
                }
            };
            let figure = side
                .cost
                .add(|| (side.take)(world))
                .with_context(|| side.name.clone())?;
            eprintln!(
                "{} {round}/{rounds}, {}: {figure:.3}",
                measure.name, side.name
            );
            side.figures.push(figure);
        }
    }
    let aim = if options.against.is_some() {
        measure.aim.level()
    } else {
        measure.aim
    };
    let ours = sides.remove(0);
    let mut rows = Vec::new();
    for other in sides {
        rows.push(Row::new(
            measure.name,
            measure.unit,
            aim,
            &other.name,
            &ours.figures,
            &other.figures,
        ));
        if let (Some(own), Some(theirs)) = (
            ours.cost.microseconds_each(),
            other.cost.microseconds_each(),
        ) {
            rows.push(Row::new(
                &format!("{}, CPU time", measure.name),
                "µs",
                Aim::AtMost(1.0),
                &other.name,
                &[own],
                &[theirs],
            ));
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(flags: &[&str]) -> Options {
        Options::parse_from(["bench", "new"].iter().chain(flags))
    }

    #[test]
    fn a_text_that_selects_no_figure_is_refused() {
        assert!(options(&["--only=overlay"]).measures().is_ok());
        assert!(
            options(&["--only=overlay", "--only=IPVS"])
                .measures()
                .is_err()
        );
        assert!(
            options(&["--kernel-peers", "--only=IPVS"])
                .measures()
                .is_ok()
        );
    }

    #[test]
    fn another_build_takes_the_place_of_the_peers() {
        let sides = options(&["--against=old"]).sides(&MEASURES[0]);
        let setups: Vec<_> = sides.into_iter().map(|side| side.setup).collect();
        let expected = [None, Some("old".into())].map(|path| (path, vec![Engine::Pontoon; 2]));
        assert_eq!(setups, expected);
    }
}
