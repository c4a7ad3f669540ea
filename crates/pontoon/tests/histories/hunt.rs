//! Plays seeded random histories, and shrinks those that fail.

use std::sync::Mutex;

use crate::common::skip_on_docker;
use crate::player::{Failure, play};
use crate::vocabulary::history;

pub fn setting(name: &str, default: u64) -> u64 {
    let parse = |text: String| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} must be a number"))
    };
    std::env::var(name).map_or(default, parse)
}

fn hosts(seed: u64) -> usize {
    1 + (seed % 3) as usize
}

pub fn describe(seed: u64, steps: &[String], failure: &Failure) -> String {
    format!(
        "seed {seed} fails:\n  {}\nwith:\n  {}",
        steps[..failure.steps].join("\n  "),
        failure.faults.join("\n  ")
    )
}

/// Removes ever smaller runs of steps for as long as the rest fails. In the end, each step is needed.
fn shrink(
    mut steps: Vec<String>,
    mut failure: Failure,
    play: impl Fn(&[String]) -> Result<(), Failure>,
) -> (Vec<String>, Failure) {
    steps.truncate(failure.steps);
    let mut length = steps.len().div_ceil(2);
    loop {
        let before = steps.len();
        let mut start = 0;
        // The steps before the last one have passed.
        while start + length < steps.len() {
            let rest = [&steps[..start], &steps[start + length..]].concat();
            match play(&rest) {
                Ok(()) => start += length,
                Err(earlier) => {
                    steps = rest[..earlier.steps].to_vec();
                    failure = earlier;
                    println!("shrunk to {} steps", steps.len());
                }
            }
        }
        if length == 1 && steps.len() == before {
            return (steps, failure);
        }
        length = length.div_ceil(2);
    }
}

/// Plays `SEEDS` histories from the seed `FIRST` on, `JOBS` at a time. `SHRINK=0` reports them as they are.
pub fn hunt(
    write: impl Fn(u64) -> Vec<String> + Sync,
    play: impl Fn(u64, &[String]) -> Result<(), Failure> + Sync,
) {
    let first = setting("FIRST", 1);
    let count = setting("SEEDS", 20);
    let seeds = Mutex::new(first..first + count);
    let next = || seeds.lock().unwrap().next();
    let failed = Mutex::new(Vec::new());
    let work = || {
        while let Some(seed) = next() {
            let steps = write(seed);
            let Err(failure) = play(seed, &steps) else {
                println!("seed {seed} passes");
                continue;
            };
            println!("{}", describe(seed, &steps, &failure));
            failed.lock().unwrap().push(seed);
            if setting("SHRINK", 1) != 0 {
                let (steps, failure) = shrink(steps, failure, |steps| play(seed, steps));
                println!("at its shortest, {}", describe(seed, &steps, &failure));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..setting("JOBS", 4).max(1) {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(
        failed.is_empty(),
        "of {count} seeds, these fail: {failed:?}"
    );
}

#[test]
#[ignore = "make test-all PARTS=histories"]
fn many_seeds() {
    hunt(
        |seed| history(seed, hosts(seed), false),
        |seed, steps| play(hosts(seed), steps, false),
    );
}

fn passes(seed: u64) {
    if skip_on_docker("make test-all PARTS=twin plays histories beside Docker") {
        return;
    }
    let steps = history(seed, hosts(seed), false);
    if let Err(failure) = play(hosts(seed), &steps, false) {
        panic!(
            "{}\nmake test-all PARTS=histories FIRST={seed} SEEDS=1 shrinks it",
            describe(seed, &steps, &failure)
        );
    }
}

#[lab::test(full)]
fn a_random_history_on_one_host() {
    passes(3);
}

#[lab::test(full)]
fn another_random_history_on_one_host() {
    passes(6);
}

#[lab::test(full)]
fn a_random_history_on_two_hosts() {
    passes(1);
}

#[lab::test(full, other_paths)]
fn a_random_history_on_three_hosts() {
    passes(2);
}

#[test]
fn shrinking_keeps_only_the_steps_that_a_fault_needs() {
    let needed = ["3", "11", "17"].map(str::to_owned);
    let play = |steps: &[String]| {
        let found =
            (0..=steps.len()).find(|end| needed.iter().all(|step| steps[..*end].contains(step)));
        found.map_or(Ok(()), |steps| {
            Err(Failure {
                steps,
                faults: Vec::new(),
            })
        })
    };
    let steps = Vec::from_iter((0..24).map(|number| number.to_string()));
    let failure = play(&steps).unwrap_err();
    assert_eq!(shrink(steps, failure, play).0, needed);
}
