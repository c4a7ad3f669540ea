//! Times everyday commands beside Docker, through the clients that users call. The commands are in [`table`].

mod inputs;
mod table;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, value_parser};

use crate::engine::Engine;
use crate::measures::Aim;
use crate::process::Running;
use crate::report::{Format, Report, Row};
use crate::world::World;
use crate::{meter, registry, versions};

use table::{COMMANDS, Timed};

/// The aim for each command, and for their geometric mean.
const EACH: Aim = Aim::AtMost(0.5);
const MEAN: Aim = Aim::AtMost(0.4);

#[derive(Parser)]
#[command(
    name = "bench everyday",
    about = "Times the commands of the docker CLI, Compose, docker-py and pontoon beside Docker"
)]
struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// Only the commands with this text in their name; can be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Rounds of each command; those with a large input get half as many
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u8).range(1..))]
    rounds: u8,
    /// How the figures are printed
    #[arg(long, default_value = "table")]
    format: Format,
}

/// One engine's lab, with the inputs and a registry on h1.
struct Side {
    world: World,
    _registry: Running,
}

pub fn run(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    let pontoon = options.pontoon.canonicalize();
    let pontoon = pontoon.with_context(|| format!("cannot find {}", options.pontoon.display()))?;
    let mut commands = Vec::from_iter(COMMANDS);
    if !options.only.is_empty() {
        commands.retain(|command| options.only.iter().any(|text| command.name.contains(text)));
    }
    commands.retain(|command| can_run(command));
    ensure!(
        !commands.is_empty(),
        "no command that can run has such a name"
    );

    let ours = Side::start(&pontoon, Engine::WithRunc)?;
    let theirs = Side::start(&pontoon, Engine::Docker)?;
    let mut report = Report::default();
    for command in &commands {
        let row = compare(command, options.rounds, &ours, &theirs).context(command.name);
        report.add(row.map(|row| vec![row]));
    }
    commands.retain(|command| command.dockers.is_none());
    let same = Vec::from_iter(commands.iter().map(|command| command.name));
    report.add_geometric_mean(&same, "Docker", MEAN);
    report.print(options.format, &versions::describe(&pontoon));

    let left = [ours.world.down(), theirs.world.down()].concat();
    report.ensure_complete()?;
    ensure!(left.is_empty(), "left behind: {}", left.join(", "));
    Ok(())
}

fn can_run(command: &Timed) -> bool {
    let Some(program) = command.needs else {
        return true;
    };
    let is_there = Command::new(program).arg("--version").output().is_ok();
    if !is_there {
        eprintln!(
            "left out: {}, because {program} is not on the PATH",
            command.name
        );
    }
    is_there
}

fn compare(command: &Timed, rounds: u8, ours: &Side, theirs: &Side) -> Result<Row> {
    let rounds = if command.is_large {
        rounds.div_ceil(2)
    } else {
        rounds
    };
    let mut own = Vec::new();
    let mut dockers = Vec::new();
    for round in 1..=rounds {
        let mut order = [(ours, &mut own), (theirs, &mut dockers)];
        if round % 2 == 0 {
            order.reverse();
        }
        for (side, figures) in order {
            let figure = side.time(command).with_context(|| side.world.to_string())?;
            eprintln!(
                "{} {round}/{rounds}, {}: {figure:.1}",
                command.name, side.world
            );
            figures.push(figure);
        }
    }
    Ok(Row::new(command.name, "ms", EACH, "Docker", &own, &dockers))
}

impl Side {
    fn start(pontoon: &Path, engine: Engine) -> Result<Self> {
        eprintln!("starting a lab: {engine:?}");
        let world = World::new(pontoon, &[engine; 2])?;
        inputs::write(&world.h1.dir().join("inputs"))?;
        let side = Self {
            _registry: registry::serve(&world.h1, &world.h1.dir().join("registry"))?,
            world,
        };
        side.shell(table::ONCE)?;
        Ok(side)
    }

    /// Returns the milliseconds of one round.
    fn time(&self, command: &Timed) -> Result<f64> {
        let line = match command.dockers {
            Some(line) if self.world.engine_of_h1() == Engine::Docker => line,
            _ => command.line,
        };
        let took = self.shell(command.before).and_then(|()| {
            // Both engines share a disk. Neither is to wait for what the other has left unwritten.
            rustix::fs::sync();
            meter::time(1, || self.shell(line))
        });
        let cleaned = self.shell(command.after);
        let took = took?;
        cleaned?;
        Ok(took)
    }

    /// Runs a line of the table among the inputs.
    fn shell(&self, line: &str) -> Result<()> {
        let h1 = &self.world.h1;
        let mut shell = h1.command("sh");
        shell
            .args(["-ec", line])
            .current_dir(h1.dir().join("inputs"))
            .env("DOCKER_BUILDKIT", "0")
            .env("PONTOON", &self.world.binary)
            .env("COMPOSE", lab::client("compose", "docker-compose"))
            .env("BUILDX", lab::client("cli", "docker-buildx"))
            .env("H2", format!("unix://{}", self.world.h2.socket().display()))
            .env("PYTHON", lab::client("python", "python"))
            .env("REGISTRY", h1.dir().join("registry"))
            .stdout(Stdio::null());
        let output = shell.output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{line}: {error}");
        Ok(())
    }
}
