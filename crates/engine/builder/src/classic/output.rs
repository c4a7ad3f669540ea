//! Turns buildah's output into the messages of Docker's classic builder, which clients parse.

use serde_json::{Value, json};

/// Longest line that is kept together.
const LINE_LIMIT: usize = 16 << 10;
/// Longest text that is held back because it may be buildah's error message.
const ERROR_LIMIT: usize = 256 << 10;
/// Output of a quiet build that is kept for the case that it fails.
const HIDDEN_LIMIT: usize = 1 << 20;

/// Appends output to `hidden`, and drops the oldest beyond the limit.
pub(super) fn keep_end(hidden: &mut String, text: &str) {
    hidden.push_str(text);
    if hidden.len() > 2 * HIDDEN_LIMIT {
        let start = (hidden.len() - HIDDEN_LIMIT..).find(|at| hidden.is_char_boundary(*at));
        hidden.drain(..start.unwrap_or_default());
    }
}

/// The error for a feature of Dockerfiles that the classic builder lacks.
pub(super) fn needs_buildkit(feature: &str) -> String {
    format!(
        "{feature} needs BuildKit, and this is the classic builder: build with buildx, without DOCKER_BUILDKIT=0"
    )
}

/// Follows the steps of a build from its output.
pub(super) struct Steps {
    total: usize,
    done: usize,
    /// buildah's number of the current step within its stage, and the stage's number of steps.
    stage_step: usize,
    stage_length: usize,
    /// Internal ids and paths, and what users call them.
    names: Vec<(String, String)>,
    /// The instruction that runs now, and the shell of `RUN` in this stage.
    current: String,
    shell: String,
    /// The end of the output that has no line end yet.
    rest: Vec<u8>,
    /// The end of the error output if it may be the error message of the build.
    error: String,
}

/// Begins buildah's last line if it fails. Versions before 1.28 have no such prefix.
const ERROR: &str = "Error: ";
const STEP: &str = "STEP ";
const SHELL: &str = "/bin/sh -c";

impl Steps {
    /// `total`: number of instructions. `names`: internal ids and paths, and what users call them.
    pub fn new(total: usize, names: Vec<(String, String)>) -> Self {
        Self {
            total,
            done: 0,
            stage_step: 0,
            stage_length: 0,
            names,
            current: String::new(),
            shell: SHELL.to_owned(),
            rest: Vec::new(),
            error: String::new(),
        }
    }

    /// Takes the next piece of output, and returns what the client shall see of it.
    pub fn push(&mut self, output: &[u8]) -> String {
        self.rest.extend_from_slice(output);
        let end = match self.rest.iter().rposition(|&byte| byte == b'\n') {
            Some(end) => end + 1,
            None if self.rest.len() > LINE_LIMIT => self.rest.len(),
            None => return String::new(),
        };
        let lines: Vec<u8> = self.rest.drain(..end).collect();
        let lines = String::from_utf8_lossy(&lines);
        let lines = lines.split_inclusive('\n').map(|line| self.translate(line));
        lines.collect()
    }

    /// [`Self::push`] for error output, which Docker shows in red.
    pub fn push_error(&mut self, output: &[u8]) -> String {
        let mut text = std::mem::take(&mut self.error);
        text.push_str(&String::from_utf8_lossy(output));
        // The message about a step quotes its command, which may contain "Error: " too.
        let about_step = text
            .rfind("Error: building at STEP ")
            .or_else(|| text.rfind("error building at STEP "));
        if let Some(start) = about_step.or_else(|| text.rfind(ERROR))
            && text.len() - start <= ERROR_LIMIT
        {
            self.error = text.split_off(start);
        }
        red(&text)
    }

    /// Returns the error output that was held back. If the build succeeds, a step has written it.
    pub fn held_back(&self) -> String {
        red(&self.error)
    }

    /// Ends a build: returns the output that has no line end.
    pub fn finish(&mut self) -> String {
        String::from_utf8_lossy_owned(std::mem::take(&mut self.rest))
    }

    /// The message that ends a failed build.
    pub fn error(&self) -> Value {
        let error = self.error.trim_start_matches(ERROR).trim();
        let code = error
            .rsplit_once("while running runtime: exit status ")
            .and_then(|(_, code)| code.parse::<u8>().ok());
        let Some(code) = code else {
            let error = match self.missing_feature(error) {
                Some(feature) => needs_buildkit(&feature),
                None if error.is_empty() => {
                    "buildah has failed or was killed: see its output".to_owned()
                }
                None => error.to_owned(),
            };
            return json!({"errorDetail": {"message": error}, "error": error});
        };
        let command = self.current.split_once(char::is_whitespace);
        let command = command.map_or("", |(_, command)| command.trim());
        let command = match serde_json::from_str::<Vec<String>>(command) {
            Ok(words) => words.join(" "),
            Err(_) => format!("{} {command}", self.shell),
        };
        let message = format!("The command '{command}' returned a non-zero code: {code}");
        json!({"errorDetail": {"code": code, "message": message}, "error": message})
    }

    /// The feature of the current instruction that `error` is about. Which flags buildah has
    /// depends on its version.
    fn missing_feature(&self, error: &str) -> Option<String> {
        let (instruction, rest) = self.current.split_once(char::is_whitespace)?;
        let instruction = instruction.to_uppercase();
        if let Some((_, known)) = error.rsplit_once(" only supports the ") {
            let flags = rest
                .split_whitespace()
                .take_while(|word| word.starts_with("--"));
            let mut names = flags.filter_map(|flag| flag.split('=').next());
            return Some(format!(
                "{instruction} {}",
                names.find(|name| !known.contains(name))?
            ));
        }
        if let Some((_, reason)) = error.rsplit_once(": ")
            && reason.starts_with(&format!("{instruction} --"))
        {
            return reason.strip_suffix(" is not supported").map(str::to_owned);
        }
        let is_git = |source: &str| source.starts_with("git@") || source.starts_with("git://");
        if instruction == "ADD" && rest.split_whitespace().any(is_git) {
            return Some("ADD of a Git repository".to_owned());
        }
        let kind = ["secret", "ssh"]
            .into_iter()
            .find(|kind| error.contains(&format!("{kind} required but no")))?;
        Some(format!("RUN --mount=type={kind}"))
    }

    fn with_names(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (internal, name) in &self.names {
            text = text.replace(internal, name);
        }
        text
    }

    /// Advances to the step whose header is in this line, where it may follow output without a line
    /// end. Returns the text before the header, and the instruction.
    fn next_step<'a>(&mut self, line: &'a str) -> Option<(&'a str, &'a str)> {
        for (start, _) in line.match_indices(STEP) {
            let (before, header) = line.split_at(start);
            let Some((step, length, instruction)) = parse_header(header) else {
                continue;
            };
            let begins_stage =
                step == 1 && before.ends_with("] ") && instruction.starts_with("FROM ");
            // The `ONBUILD` instructions of the base image change the length after the first step.
            let is_next = self.stage_step <= 1 && step == self.stage_step + 1;
            let is_later = step > self.stage_step && length == self.stage_length;
            if begins_stage || is_next || is_later {
                self.stage_step = step;
                self.stage_length = length;
                return Some((before, instruction));
            }
        }
        None
    }

    fn translate(&mut self, line: &str) -> String {
        if let Some((before, instruction)) = self.next_step(line) {
            let instruction = self.with_names(instruction.trim_end());
            self.done += 1;
            self.total = self.total.max(self.done);
            if let Some(shell) = instruction.strip_prefix("SHELL ") {
                let words: Vec<String> = serde_json::from_str(shell).unwrap_or_default();
                self.shell = words.join(" ");
            } else if instruction.starts_with("FROM ") {
                SHELL.clone_into(&mut self.shell);
            }
            self.current = instruction;
            let header = format!("Step {}/{} : {}\n", self.done, self.total, self.current);
            return last_output(before) + &header;
        }
        if self.stage_step == self.stage_length
            && let Some(before) = line.trim_end().strip_suffix("COMMIT")
            && last_output(before).is_empty()
        {
            return String::new();
        }
        match line.strip_prefix("--> Using cache ") {
            Some(id) => format!(
                " ---> Using cache\n ---> {}\n",
                id.get(..12).unwrap_or_default()
            ),
            None => line.to_owned(),
        }
    }
}

/// Splits `STEP 2/5: RUN date` into its two numbers and its instruction.
fn parse_header(header: &str) -> Option<(usize, usize, &str)> {
    let (counter, instruction) = header.strip_prefix(STEP)?.split_once(' ')?;
    let (step, length) = counter.strip_suffix(':')?.split_once('/')?;
    Some((step.parse().ok()?, length.parse().ok()?, instruction))
}

/// Turns the text before a message of buildah's into the last line of a step's output.
fn last_output(mut text: &str) -> String {
    // With several stages, the message begins with `[1/2] `.
    if let Some((output, stage)) = text.rsplit_once('[')
        && stage.contains('/')
        && stage.ends_with("] ")
    {
        text = output;
    }
    if text.is_empty() {
        return String::new();
    }
    format!("{text}\n")
}

fn red(text: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    format!("\x1b[91m{text}\x1b[0m")
}

/// A message with output.
pub(crate) fn stream(text: &str) -> Value {
    json!({"stream": text})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps() -> Steps {
        Steps::new(3, vec![("abc".to_owned(), "busybox".to_owned())])
    }

    #[test]
    fn steps_are_shown_as_docker_does() {
        let mut steps = steps();
        let mut shown = String::new();
        for piece in [
            "[1/2] STEP 1/2: FROM abc AS one\n[1/2] ST",
            "EP 2/2: RUN date\n--> Using cache 0123456789abcdef\n",
            "[2/2] STEP 1/1: FROM one\nhello\n[2/2] COMMIT\n",
        ] {
            shown.push_str(&steps.push(piece.as_bytes()));
        }
        shown.push_str(&steps.finish());
        assert_eq!(
            shown,
            "Step 1/3 : FROM busybox AS one\nStep 2/3 : RUN date\n ---> Using cache\n ---> 0123456789ab\nStep 3/3 : FROM one\n\
             hello\n"
        );
    }

    #[test]
    fn exit_code_of_a_failed_command_is_reported() {
        for (run, expected) in [
            (
                "RUN exit 3",
                "The command '/bin/sh -c exit 3' returned a non-zero code: 3",
            ),
            (
                "RUN [\"a\", \"b\"]",
                "The command 'a b' returned a non-zero code: 3",
            ),
        ] {
            let mut steps = steps();
            steps.push(format!("STEP 1/1: {run}\nhalf a line").as_bytes());
            let shown = steps.push_error(
                b"oopsError: building at STEP \"x\": while running runtime: exit status 3\n",
            );
            assert_eq!(shown, "\x1b[91moops\x1b[0m");
            assert_eq!(steps.finish(), "half a line");
            assert_eq!(
                steps.error()["errorDetail"],
                json!({"code": 3, "message": expected})
            );
        }
    }

    #[test]
    fn output_that_is_held_back_is_bounded() {
        let mut steps = steps();
        let mut hidden = String::new();
        let piece = "ä".repeat(50_000);
        steps.push_error(b"Error: ");
        for _ in 0..40 {
            keep_end(&mut hidden, &steps.push_error(piece.as_bytes()));
            assert!(steps.error.len() <= ERROR_LIMIT && hidden.len() <= 2 * HIDDEN_LIMIT);
        }
        assert!(hidden.len() >= HIDDEN_LIMIT - 1 && hidden.ends_with("ä\x1b[0m"));
    }

    #[test]
    fn other_errors_are_passed_on() {
        let mut steps = steps();
        assert_eq!(steps.push_error(b"Error: no space left on device\n"), "");
        assert_eq!(steps.error()["error"], "no space left on device");
    }
}
