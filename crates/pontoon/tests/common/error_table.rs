//! Tables of commands that must fail, with exit codes and error messages.

use lab::Host;

use super::{Differences, Shell as _, is_docker};

pub struct Row {
    command: &'static str,
    code: i32,
    text: &'static str,
    /// Exit code and message of Docker 20.10, where they differ.
    docker_20_10: Option<(i32, &'static str)>,
}

pub const fn row(command: &'static str, code: i32, text: &'static str) -> Row {
    Row {
        command,
        code,
        text,
        docker_20_10: None,
    }
}

impl Row {
    /// Docker 20.10 says this instead.
    pub const fn in_20_10(mut self, text: &'static str) -> Self {
        self.docker_20_10 = Some((self.code, text));
        self
    }

    /// Docker 20.10 ends with another exit code, too.
    pub const fn code_in_20_10(mut self, code: i32, text: &'static str) -> Self {
        self.docker_20_10 = Some((code, text));
        self
    }
}

/// Runs each row's command and compares its exit code and [`error_text`]. An expected text that ends in `…` matches any
/// message that contains the part before it: the rest depends on the OCI runtime's version, or differs from run to run.
pub fn assert_errors(host: &Host, rows: &[Row]) {
    let mut differences = Differences::default();
    for row in rows {
        let output = host.sh(row.command);
        let (code, text) = match row.docker_20_10 {
            Some(old) if is_docker() => old,
            _ => (row.code, row.text),
        };
        let mut actual = error_text(&output.stderr);
        if let Some(start) = text.strip_suffix('…') {
            actual = match actual.contains(start) {
                true => text.to_string(),
                false => actual,
            };
        }
        differences.compare(
            row.command,
            &format!("{code}: {text}"),
            &format!("{}: {actual}", output.status),
        );
    }
    differences.assert_none();
}

/// The daemon's message without the frame that the CLI puts around it, and with `<id>` for each id.
pub fn error_text(stderr: &str) -> String {
    let text = stderr
        .split("\n\nRun 'docker")
        .next()
        .unwrap_or_default()
        .trim();
    let text = text.trim_suffix("exit status 1").trim();
    let text = text.trim_prefix("docker: ");
    let text = text.trim_prefix("Error response from daemon: ");
    let words = text.split_inclusive([' ', '"', '(', ')', '.', ',', ':', '\n']);
    words
        .map(|word| {
            let id = word.trim_end_matches([' ', '"', '(', ')', '.', ',', ':', '\n']);
            let hex = id.bytes().all(|b| b.is_ascii_hexdigit());
            let swarm = id
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
            match (id.len(), hex, swarm) {
                (12 | 64, true, _) | (25, _, true) => word.replace(id, "<id>"),
                _ => word.to_string(),
            }
        })
        .collect()
}
