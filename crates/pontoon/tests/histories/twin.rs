//! `make test-all PARTS=twin`: plays each history on a host of either engine, and compares what a user can observe.
//!
//! dockerd has races and faults of its own, so a person has to judge each difference.

use audit::Site;

use crate::common::{TestLab, lasting_faults, swarm_init};
use crate::hunt::hunt;
use crate::player::{Failure, run, scope};
use crate::vocabulary::history;

/// Starts the `dockerd` on the `PATH`.
pub fn docker_lab() -> TestLab {
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    host.spawn_dockerd(&[]).unwrap();
    host.import_busybox().unwrap();
    swarm_init(&host);
    lab
}

fn summary(lab: &mut TestLab) -> anyhow::Result<Vec<String>> {
    let scope = scope(lab);
    Site::observe(lab.network(), &scope)?.summary()
}

fn differences(ours: Vec<String>, mut theirs: Vec<String>) -> Vec<String> {
    let mut found = Vec::new();
    for line in ours {
        if let Some(index) = theirs.iter().position(|other| *other == line) {
            theirs.remove(index);
        } else {
            found.push(format!("only Pontoon: {line}"));
        }
    }
    found.extend(theirs.iter().map(|line| format!("only Docker: {line}")));
    found
}

fn play(steps: &[String]) -> Result<(), Failure> {
    let mut pontoon = TestLab::swarm(&[1]);
    let mut docker = docker_lab();
    for (index, step) in steps.iter().enumerate() {
        let ours = run(pontoon.network(), step);
        let theirs = run(docker.network(), step);
        let faults = if (ours.status == 0) == (theirs.status == 0) {
            lasting_faults(|| Ok(differences(summary(&mut pontoon)?, summary(&mut docker)?)))
        } else {
            vec![format!("Pontoon: {ours:?}"), format!("Docker: {theirs:?}")]
        };
        if !faults.is_empty() {
            return Err(Failure {
                steps: index + 1,
                faults,
            });
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-all PARTS=twin"]
fn many_seeds() {
    // A difference counts only if it shows twice.
    hunt(
        |seed| history(seed, 1, true),
        |_, steps| play(steps).or_else(|_| play(steps)),
    );
}
