//! The findings of `pontoon doctor`.

use serde::Serialize;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Ok,
    Warning,
    Problem,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    pub check: &'static str,
    pub state: State,
    pub text: String,
    pub advice: String,
}

#[derive(Default, Serialize)]
pub struct Report(Vec<Finding>);

impl Report {
    /// A warning or problem replaces the check's earlier ok.
    fn add(&mut self, check: &'static str, state: State, text: impl ToString, advice: &str) {
        if state != State::Ok {
            self.0
                .retain(|earlier| earlier.check != check || earlier.state != State::Ok);
        }
        self.0.push(Finding {
            check,
            state,
            text: text.to_string(),
            advice: advice.into(),
        });
    }

    pub fn ok(&mut self, check: &'static str, text: impl ToString) {
        self.add(check, State::Ok, text, "");
    }

    /// Has no effect if the check has found something.
    pub fn otherwise_ok(&mut self, check: &'static str, text: impl ToString) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.ok(check, text);
        }
    }

    /// Returns what a check has found out. If it has failed to, the report says so, and the check goes on without it.
    pub fn known<T>(
        &mut self,
        check: &'static str,
        what: &str,
        found: anyhow::Result<Option<T>>,
    ) -> Option<T> {
        found.unwrap_or_else(|error| {
            let text = format!("cannot check {what}: {error:#}");
            self.warning(check, text, "try again as root, or see the daemon's log");
            None
        })
    }

    pub fn warning(&mut self, check: &'static str, text: impl ToString, advice: &str) {
        self.add(check, State::Warning, text, advice);
    }

    pub fn problem(&mut self, check: &'static str, text: impl ToString, advice: &str) {
        self.add(check, State::Problem, text, advice);
    }

    pub fn findings(&self) -> &[Finding] {
        &self.0
    }

    pub fn is_fine(&self) -> bool {
        self.0.iter().all(|finding| finding.state != State::Problem)
    }
}
