//! Finds labels and options that were meant to close something, and have no effect.
//!
//! New objects with such a mistake are refused. Existing ones keep working, with a warning.

use engine_types::{Error, Result};
use peers::Identity;

use crate::keys::{FROM, MODE, TO, meant_key, policy_key};
use crate::labels::{Labels, Policy};
use crate::rules::Who;

/// Returns a sentence for each mistake in the labels of a container or service. `image` has the
/// keys of its image's labels. `network_has_rules` is true if any of its networks has rules.
pub fn label_mistakes(labels: &Labels, image: &[String], network_has_rules: bool) -> Vec<String> {
    let mut mistakes = mistyped(labels, "label");
    for key in image {
        let Some(meant) = policy_key(key) else {
            continue;
        };
        if !has_key(labels, meant) {
            mistakes.push(format!(
                "the image's label {key:?} has no effect, because an image cannot set a policy: set {meant} on the container or service"
            ));
        }
    }
    if enforces_nothing(labels) && !network_has_rules {
        mistakes.push(without_rules("label"));
    }
    mistakes
}

/// Returns a sentence for each mistake in a network's options and labels.
pub fn network_mistakes(options: &Labels, labels: &Labels) -> Vec<String> {
    let mut mistakes = mistyped(options, "network option");
    for key in labels.keys() {
        if let Some(meant) = policy_key(key) {
            mistakes.push(format!(
                "network label {key:?} has no effect, because a network's policy is an option, not a label: write --opt {meant}=…, or driver_opts in a Compose file"
            ));
        }
    }
    if enforces_nothing(options) {
        mistakes.push(without_rules("network option"));
    }
    mistakes
}

/// Returns a warning for each short name that was probably meant for a service of no stack, or
/// that is also another stack's full name. `find` looks up a service by its whole name.
pub fn short_name_warnings(
    policy: &Policy,
    find: impl Fn(&str) -> Option<Identity>,
) -> Vec<String> {
    let rules = policy
        .from
        .iter()
        .chain(&policy.to)
        .flat_map(|rules| &rules.0);
    let mut warnings = Vec::new();
    for who in rules.flat_map(|rule| &rule.who) {
        let Who::Service(name) = who else { continue };
        let Some(other) = find(&name.written) else {
            continue;
        };
        let has_own = find(&name.full).is_some();
        if !has_own && !name.matches(&other) {
            warnings.push(name.hint());
        } else if has_own && name.full != name.written && name.matches(&other) {
            warnings.push(format!(
                "\"service {0}\" means both {1} and {0}: write \"service {1}\" for the first alone",
                name.written, name.full
            ));
        }
    }
    warnings
}

/// Fails if there are any mistakes.
pub fn refuse(mistakes: &[String]) -> Result<()> {
    if mistakes.is_empty() {
        return Ok(());
    }
    Err(Error::invalid(mistakes.join("\n")))
}

/// Whether these labels or options limit any connections.
pub fn has_rules(labels: &Labels) -> bool {
    has_key(labels, FROM) || has_key(labels, TO)
}

/// Whether these labels or options ask to enforce rules, and have none.
pub fn enforces_nothing(labels: &Labels) -> bool {
    labels.get(MODE).is_some_and(|mode| mode == "enforce") && !has_rules(labels)
}

fn has_key(labels: &Labels, prefix: &str) -> bool {
    labels.keys().any(|key| key.starts_with(prefix))
}

fn without_rules(kind: &str) -> String {
    format!(
        "{kind} {MODE}=enforce closes nothing without rules: add {FROM}, which may be none, or remove {MODE}"
    )
}

fn mistyped(labels: &Labels, kind: &str) -> Vec<String> {
    let mistake = |key: &String| {
        let meant = meant_key(key)?;
        Some(format!(
            "unknown {kind} {key:?} has no effect: did you mean {meant}?"
        ))
    };
    labels.keys().filter_map(mistake).collect()
}
