//! `pontoon network explain`: asks the running daemon to diagnose connectivity between two containers.

use anyhow::Result;
use clap::{Arg, ArgMatches, Command};
use encodings::{percent, printable};
use engine_types::pontoon::{Explanation, StepState};

use super::client::{format_arg, host_arg, request, wants_json};
use super::names::{WORKLOADS, name_or_warning};
use super::table::Table;

pub fn command() -> Command {
    let arg = |name: &'static str, help: &'static str| Arg::new(name).required(true).help(help);
    Command::new("explain")
                .about("Diagnose connectivity between two containers")
                .long_about(
                    "Diagnose connectivity between two containers.\n\n\
                     Checks each step on the way (name, address, endpoint, kernel state, firewall, policy, reply), sends a real ping or tries a port, and \
                     reports the first problem with advice. It names the firewall rule that drops the packet, and the rule of a policy that decides.\n\n\
                     Exits with status 1 if there is a problem.",
                )
                .arg(arg("from", "Container on this host, by name or id. On a manager, also a task on any node, such as web.2"))
                .arg(arg(
                    "to",
                    "What it should reach: such a container or task, or any name or address that it would connect to",
                ))
                .arg(Arg::new("port").help("Try this port instead of a ping: 80, 80/tcp or 53/udp"))
                .arg(host_arg())
                .arg(Arg::new("node").long("node").value_name("HOST").help("Host of the swarm or mesh that has the first container [default: this one]"))
                .arg(format_arg())
}

/// Returns whether no problem was found.
pub fn run(matches: &ArgMatches) -> Result<bool> {
    let arg = |name| {
        matches
            .get_one::<String>(name)
            .map_or_default(|value| percent::encode(value))
    };
    let to = matches.get_one::<String>("to").map_or("", String::as_str);
    // The first container's host and resolver may know only the name. A word that is shorter than a listed id may be an alias.
    let name = if to.len() >= 12 {
        name_or_warning(matches, &WORKLOADS, to)
    } else {
        None
    };
    let to = name.as_deref().unwrap_or(to);
    let mut path = format!(
        "/pontoon/explain?from={}&to={}",
        arg("from"),
        percent::encode(to)
    );
    for name in ["port", "node"] {
        if matches.contains_id(name) {
            path += &format!("&{name}={}", arg(name));
        }
    }
    let body = request(matches, "GET", &path)?;
    let explanation: Explanation = serde_json::from_slice(&body)?;
    match wants_json(matches) {
        true => println!("{}", serde_json::to_string(&explanation)?),
        false => print!("{}", as_text(&explanation)),
    }
    Ok(explanation.wrong.is_none())
}

fn as_text(explanation: &Explanation) -> String {
    let table = Table {
        widths: [10, 6, 0],
        gap: 1,
    };
    let mut text = String::new();
    for step in &explanation.steps {
        let state = match step.state {
            StepState::Ok => "ok",
            StepState::Wrong => "wrong",
            StepState::Skipped => "-",
        };
        text += &table.line([step.name.as_str(), state, &step.text]);
        if !step.advice.is_empty() {
            text += &table.line(["", "", &format!("what to do: {}", step.advice)]);
        }
    }
    let Explanation { from, to, .. } = explanation;
    let verdict = match (&explanation.wrong, explanation.reached) {
        (None, true) => format!("{from} reaches {to}"),
        (None, false) => format!("No problem was found between {from} and {to}"),
        (Some(step), true) => format!("{from} reaches {to}, but there is a problem: {step}"),
        (Some(step), false) => format!("{from} does not reach {to}. First problem: {step}"),
    };
    format!("{text}\n{}\n", printable(&verdict))
}

#[cfg(test)]
mod tests {
    use engine_types::pontoon::Step;

    use super::*;

    #[test]
    fn prints_steps_and_the_first_problem() {
        let step = |name: &str, state, advice: &str| Step {
            name: name.into(),
            state,
            text: format!("about {name}"),
            advice: advice.into(),
        };
        let explanation = Explanation {
            from: "a".into(),
            to: "b".into(),
            steps: vec![
                step("name", StepState::Ok, ""),
                step("kernel", StepState::Wrong, "this"),
            ],
            wrong: Some("kernel".into()),
            ..Explanation::default()
        };
        assert_eq!(
            as_text(&explanation),
            "name       ok     about name\n\
             kernel     wrong  about kernel\n                  what to do: this\n\n\
             a does not reach b. First problem: kernel\n"
        );
    }
}
