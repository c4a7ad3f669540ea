//! Collects the results of the steps.

use engine_types::pontoon::{Encryption, Explanation, Step, StepState};

pub(crate) struct Report {
    found: Explanation,
    /// Gossip and VXLAN run in a swarm's tunnel, so no advice may ask for their ports.
    pub is_anywhere: bool,
}

impl Report {
    pub fn new(from: &str, to: &str, is_anywhere: bool) -> Self {
        let found = Explanation {
            from: from.into(),
            to: to.into(),
            ..Explanation::default()
        };
        Self { found, is_anywhere }
    }

    pub fn finish(self) -> Explanation {
        self.found
    }

    pub fn ok(&mut self, step: &str, text: impl Into<String>) {
        self.add(step, StepState::Ok, text.into(), String::new());
    }

    pub fn skipped(&mut self, step: &str, text: impl Into<String>) {
        self.add(step, StepState::Skipped, text.into(), String::new());
    }

    pub fn problem(&mut self, step: &str, text: impl Into<String>, advice: impl Into<String>) {
        if self.found.wrong.is_none() {
            self.found.wrong = Some(step.into());
        }
        self.add(step, StepState::Wrong, text.into(), advice.into());
    }

    pub fn has_problem(&self) -> bool {
        self.found.wrong.is_some()
    }

    pub fn is_wrong(&self, step: &str) -> bool {
        self.found
            .steps
            .iter()
            .any(|own| own.name == step && own.state == StepState::Wrong)
    }

    pub fn set_reached(&mut self) {
        self.found.reached = true;
    }

    pub fn set_encryption(&mut self, encryption: Encryption) {
        self.found.encryption = Some(encryption);
    }

    fn add(&mut self, step: &str, state: StepState, text: String, advice: String) {
        self.found.steps.push(Step {
            name: step.into(),
            state,
            text,
            advice,
        });
    }
}

/// Joins items with commas; returns `none` if there are no items.
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>, none: &str) -> String {
    let texts: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    match texts.is_empty() {
        true => none.into(),
        false => texts.join(", "),
    }
}
