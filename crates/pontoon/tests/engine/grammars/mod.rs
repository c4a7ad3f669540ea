//! Sends the same generated texts to dockerd and to Pontoon, for each grammar in ARCHITECTURE.md. Both have to give the same
//! result, or both have to refuse, unless the grammar lists the difference with a reason.
//!
//! `SEED=2` tries other texts, `COUNT=2000` more of them, and `GRAMMAR=binds` only the grammars with that word in their name.

mod api;
mod containers;
mod images;
mod listings;
mod services;

use std::collections::BTreeSet;

use lab::Host;
use regex::Regex;

use self::api::Answer;
use crate::common::random::Random;
use crate::common::{Differences, TestLab, dockerd, share_busybox, skip_on_docker, start_pontoon};

struct Grammar {
    name: &'static str,
    /// A text has one word of each part. `ε` is the empty word, and `␣` a space.
    parts: &'static [&'static str],
    /// A slow request is sent for only one in so many of `COUNT` texts.
    cost: usize,
    ask: fn(&Host, &str) -> Answer,
    /// Each has a regular expression for its texts, and a reason.
    known: &'static [(Difference, &'static str, &'static str)],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Difference {
    /// Only Pontoon refuses the text.
    Refused,
    /// Pontoon refuses the text, and dockerd's answer is empty.
    RefusedForNothing,
    /// Only dockerd refuses the text.
    Accepted,
    OtherResult,
}

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Starts both daemons, prepares each with `prepare`, and compares their answers.
fn compare(prepare: fn(&Host), grammars: &[Grammar]) {
    if skip_on_docker("it compares Pontoon with dockerd") {
        return;
    }
    let folder = dockerd::folder();
    if !folder.join("dockerd").exists() {
        return lab::skip("no current dockerd: run scripts/setup full");
    }
    let lab = TestLab::without_daemons(&[2]);
    // In UTC, a time that is read in the wrong zone would go unnoticed.
    let [pontoon, docker] = lab.hosts().map(|h| h.with_variable("TZ", "Asia/Kolkata"));
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    let hosts = [pontoon, docker.with_variable("PATH", &path)];
    start_pontoon(&hosts[0], &[]);
    dockerd::start(&hosts[1], &["--feature=containerd-snapshotter=false"]);
    share_busybox(&hosts);
    hosts.iter().for_each(prepare);
    let chosen = std::env::var("GRAMMAR").unwrap_or_default();
    let mut differences = Differences::default();
    for grammar in grammars.iter().filter(|g| g.name.contains(&chosen)) {
        grammar.compare(&hosts, &mut differences);
    }
    differences.assert_none();
    lab.without_audit("the texts make objects that are wrong on purpose")
        .assert_clean();
}

impl Grammar {
    fn texts(&self) -> BTreeSet<String> {
        let seed = setting("SEED", 1) as u64;
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let mut texts = BTreeSet::new();
        for _ in 0..setting("COUNT", 400) / self.cost {
            let mut text = String::new();
            for part in self.parts {
                text += random.pick(&Vec::from_iter(part.split_whitespace()));
            }
            texts.insert(text.replace('ε', "").replace('␣', " "));
        }
        texts
    }

    fn compare(&self, [pontoon, docker]: &[Host; 2], differences: &mut Differences) {
        let texts = self.texts();
        let mut agreed = 0;
        for text in &texts {
            let (ours, theirs) = std::thread::scope(|scope| {
                let theirs = scope.spawn(|| (self.ask)(docker, text));
                ((self.ask)(pontoon, text), theirs.join().unwrap())
            });
            let difference = match (&ours, &theirs) {
                (Err(_), Err(_)) => continue,
                (Ok(ours), Ok(theirs)) if ours == theirs => {
                    agreed += 1;
                    continue;
                }
                (Ok(_), Ok(_)) => Difference::OtherResult,
                (Ok(_), Err(_)) => Difference::Accepted,
                (Err(_), Ok(_)) => Difference::Refused,
            };
            if !self.is_known(difference, text, &theirs) {
                let what = format!("{}: {difference:?}: {text:?}", self.name);
                differences.compare(&what, &format!("{theirs:?}"), &format!("{ours:?}"));
            }
        }
        println!(
            "{}: {agreed} of {} texts have one result",
            self.name,
            texts.len()
        );
        // Otherwise a broken request would pass, because both refuse it.
        if agreed == 0 {
            differences.compare(self.name, "a text that both accept", "none");
        }
    }

    fn is_known(&self, difference: Difference, text: &str, theirs: &Answer) -> bool {
        let is_for_nothing = difference == Difference::Refused && theirs.as_deref() == Ok("");
        self.known.iter().any(|(kind, texts, _)| {
            let is_of_kind =
                *kind == difference || (*kind == Difference::RefusedForNothing && is_for_nothing);
            is_of_kind && Regex::new(texts).unwrap().is_match(text)
        })
    }
}
