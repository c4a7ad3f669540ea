//! Docker 29's CLI reads every listing and every object. It parses addresses and ports strictly, as Compose and Traefik do, and fails
//! on a whole listing if one value is invalid.

use anyhow::Result;
use lab::Host;

/// Kinds of objects, and the flags that list all of them.
const OF_ENGINES: [(&str, &str); 4] = [
    ("container", "-aq"),
    ("network", "-q"),
    ("image", "-aq"),
    ("volume", "-q"),
];
const OF_MANAGERS: [(&str, &str); 4] = [
    ("service", "-q"),
    ("node", "-q"),
    ("secret", "-q"),
    ("config", "-q"),
];

/// A command has a time limit, and on a far manager each ID costs round trips to the leader.
const IDS_PER_COMMAND: usize = 40;

/// Returns a sentence for each answer of a daemon that the CLI cannot read. Finds none if the CLI is not installed.
pub fn unreadable_answers(host: &Host, is_manager: bool) -> Result<Vec<String>> {
    let cli = lab::client("cli", "docker");
    let mut faults = Vec::new();
    if !cli.exists() {
        return Ok(faults);
    }
    let cli = cli.to_string_lossy();
    let mut read = |command: &[&str], ids: &[&str]| -> Result<String> {
        let mut argv = vec![&*cli];
        argv.extend(command);
        argv.extend(ids);
        let output = host.exec(&argv)?;
        // The daemon may refuse, and an object may be gone since it was listed.
        let is_refusal = |line: &str| {
            let line = line.to_lowercase();
            let refusals = ["error response from daemon", "no such ", "not found"];
            line.is_empty() || refusals.iter().any(|text| line.contains(text))
        };
        let error = output.stderr.lines().find(|line| !is_refusal(line));
        if output.status != 0
            && let Some(error) = error
        {
            let command = command.join(" ");
            faults.push(format!(
                "{}: CLI 29 fails at `docker {command}`: {error}",
                host.name
            ));
        }
        Ok(output.stdout.trim().to_owned())
    };
    // With a format, `docker info` succeeds also if it cannot read the answer.
    let info_errors = read(&["info", "--format={{json .ServerErrors}}"], &[])?;
    let mut kinds = OF_ENGINES.to_vec();
    if is_manager {
        kinds.extend(OF_MANAGERS);
    }
    for (kind, flags) in kinds {
        let listing = read(&[kind, "ls", flags], &[])?;
        let ids = Vec::from_iter(listing.lines());
        for ids in ids.chunks(IDS_PER_COMMAND) {
            match kind {
                "network" => read(&[kind, "inspect", "--verbose"], ids)?,
                _ => read(&[kind, "inspect"], ids)?,
            };
            // A task's row has all that `inspect` shows.
            if kind == "service" {
                read(&[kind, "ps", "-q"], ids)?;
            }
        }
    }
    if !["", "null"].contains(&info_errors.as_str())
        && !info_errors.contains("Error response from daemon")
    {
        faults.push(format!(
            "{}: CLI 29 fails at `docker info`: {info_errors}",
            host.name
        ));
    }
    Ok(faults)
}
