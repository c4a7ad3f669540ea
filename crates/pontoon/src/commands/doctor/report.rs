//! The findings of `pontoon doctor`.

use std::fmt;

use serde::Serialize;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Ok,
    Warning,
    Problem,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    check: &'static str,
    state: State,
    text: String,
    advice: String,
}

#[derive(Default, Serialize)]
pub struct Report(Vec<Finding>);

impl Report {
    fn add(&mut self, check: &'static str, state: State, text: impl ToString, advice: &str) {
        self.0.push(Finding {
            check,
            state,
            text: text.to_string(),
            advice: advice.into(),
        });
    }

    /// Has no effect if the check has found something.
    pub fn otherwise_ok(&mut self, check: &'static str, text: impl ToString) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(check, State::Ok, text, "");
        }
    }

    pub fn warning(&mut self, check: &'static str, text: impl ToString, advice: &str) {
        self.add(check, State::Warning, text, advice);
    }

    pub fn problem(&mut self, check: &'static str, text: impl ToString, advice: &str) {
        self.add(check, State::Problem, text, advice);
    }

    pub fn is_fine(&self) -> bool {
        self.0.iter().all(|finding| finding.state != State::Problem)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding {
            check,
            state,
            text,
            advice,
        } in &self.0
        {
            let state = match state {
                State::Ok => "ok",
                State::Warning => "warning",
                State::Problem => "problem",
            };
            writeln!(f, "{check:<9} {state:<8} {text}")?;
            if !advice.is_empty() {
                writeln!(f, "{:<18} what to do: {advice}", "")?;
            }
        }
        Ok(())
    }
}
