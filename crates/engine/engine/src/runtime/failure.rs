//! Docker's exit code and error for a process that the OCI runtime could not start.

use engine_types::Error;
use engine_types::container::Resources;

use super::monitor::NO_REPORT;

/// Exit code of a process that never ran, unless the runtime's error says more.
const NOT_STARTED: i64 = 128;

/// Words of crun, and those of runc for the same reason. The `docker` command takes its exit code from runc's.
const SAME_REASONS: [(&str, &str); 7] = [
    ("executable file `", "executable file not found"),
    ("cannot find `` in $PATH", "executable file not found"),
    ("exists but it is not executable", "permission denied"),
    ("is not a regular file", "permission denied"),
    (
        "open executable: Operation not permitted",
        "permission denied",
    ),
    ("Permission denied", "permission denied"),
    ("No such file or directory", "no such file or directory"),
];

pub(crate) struct Failure {
    pub exit_code: i64,
    pub error: Error,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            exit_code: NOT_STARTED,
            error,
        }
    }
}

impl Failure {
    pub fn create(error: Error) -> Self {
        let doing = "failed to create task for container: failed to create shim task: OCI runtime create failed";
        Self::from_runtime(doing, &error)
    }

    pub fn start(error: Error) -> Self {
        let doing = "failed to start container: OCI runtime start failed";
        Self::from_runtime(doing, &error)
    }

    pub fn exec(error: Error) -> Self {
        Self::from_runtime("OCI runtime exec failed", &error)
    }

    /// Whether the host has lacked room, descriptors, processes or memory. What a container with these `limits` can have used up
    /// itself does not count.
    pub fn is_shortage(&self, limits: &Resources) -> bool {
        let text = self.error.message.to_ascii_lowercase();
        let is_from_runtime = text.starts_with("oci runtime");
        let has_own_pids = is_from_runtime && limits.pids_limit.is_some_and(|limit| limit > 0);
        let has_own_memory = is_from_runtime && limits.memory > 0;
        disk::is_unwritable(&text)
            || text.contains("too many open files")
            || text.contains(NO_REPORT)
            || (text.contains("resource temporarily unavailable") && !has_own_pids)
            || (text.contains("cannot allocate memory") && !has_own_memory)
    }

    /// OCI runtimes report the reason as text only. These are the texts that Docker looks for, too.
    fn from_runtime(doing: &str, error: &Error) -> Self {
        let message = &error.message;
        let known = SAME_REASONS
            .iter()
            .find(|(words, _)| message.contains(words));
        let text = match known {
            Some((_, reason)) => format!("{doing}: {message}: {reason}"),
            None => format!("{doing}: {message}"),
        };
        let lower = text.to_ascii_lowercase();
        let has = |texts: &[&str]| texts.iter().any(|text| lower.contains(text));
        let (exit_code, error) = if has(&["executable file not found", "no such file or directory"])
        {
            (127, Error::invalid(text))
        } else if has(&["permission denied", "is a directory"]) {
            (126, Error::invalid(text))
        } else if has(&["not a directory"]) {
            let hint = "Are you trying to mount a directory onto a file (or vice-versa)? Check if the specified \
                            host path exists and is the expected type";
            (126, Error::invalid(format!("{text}: {hint}")))
        } else {
            (NOT_STARTED, Error::system(text))
        };
        Self { exit_code, error }
    }
}

#[test]
fn the_errors_of_crun_give_dockers_exit_codes() {
    for (message, exit_code, words) in [
        (
            "executable file `x` not found in $PATH",
            127,
            "executable file not found",
        ),
        (
            "the path `/etc` is not a regular file",
            126,
            "permission denied",
        ),
        (
            "open executable: Permission denied",
            126,
            "permission denied",
        ),
    ] {
        let failure = Failure::create(Error::system(message));
        assert_eq!(failure.exit_code, exit_code, "{message}");
        assert!(failure.error.message.contains(words), "{message}");
    }
}
