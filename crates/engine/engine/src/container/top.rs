//! `docker top`: runs `ps` on the host and shows the container's processes.

use std::collections::BTreeSet;
use std::time::Duration;

use engine_types::{Error, Result};
use subprocess::Call;
use tokio::process::Command;

use crate::engine::Engine;
use crate::error::Doing;

/// Limits for `ps`. A container chooses its command lines, and can keep `ps` waiting for them.
const OUTPUT_LIMIT_MIB: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Output of `ps`: column titles, and a row for each process.
type Table = (Vec<String>, Vec<Vec<String>>);

impl Engine {
    /// `ps_args` are arguments for `ps`. The output must have a column `PID`.
    pub async fn top(&self, id: &str, ps_args: &str) -> Result<Table> {
        let ps_args = if ps_args.is_empty() { "-ef" } else { ps_args };
        check(ps_args)?;
        let container = self.inner.containers.find(id)?;
        container.running()?;
        let runtime = container.with(|record| record.host_config.runtime.clone());
        let pids = self
            .inner
            .runtimes
            .run(&runtime, &["ps", "--format", "json", &container.id])
            .await?;
        let pids: BTreeSet<i32> = serde_json::from_str(pids.trim()).doing("list the processes")?;
        let list: Vec<String> = pids.iter().map(i32::to_string).collect();
        let mut args: Vec<&str> = ps_args.split(' ').collect();
        let only = format!("-q{}", list.join(","));
        args.push(&only);
        let output = match ps(&args).await {
            Ok(output) => output,
            // Some options (f) cannot be combined with a list of processes.
            Err(_) => ps(&args[..args.len() - 1]).await?,
        };
        let table = parse(&output, &pids)?;
        self.inner.event(&container, "top", &[]);
        Ok(table)
    }
}

async fn ps(args: &[&str]) -> Result<String> {
    let mut command = Command::new("ps");
    command.args(args);
    let call = Call::new(command, TIMEOUT).max_output_mib(OUTPUT_LIMIT_MIB);
    let output = call
        .output()
        .await
        .map_err(|error| Error::system(error.to_string()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy_owned(output.stdout));
    }
    let text = String::from_utf8_lossy(&output.stderr);
    match text.lines().next().filter(|line| !line.is_empty()) {
        Some(line) => Err(Error::system(format!("ps: {line}"))),
        None => Err(Error::system(format!("ps: {}", output.status))),
    }
}

/// Refuses to rename another column to `PID` (`-o user=PID`): that column tells which processes are the container's.
fn check(ps_args: &str) -> Result<()> {
    for (at, _) in ps_args.match_indices('=') {
        let (before, after) = (&ps_args[..at], ps_args[at + 1..].trim_start());
        let Some((_, column)) = before.rsplit_once(|c: char| c.is_ascii_whitespace()) else {
            continue;
        };
        if column != "pid" && after.starts_with("PID") {
            let title = after.split_ascii_whitespace().next().unwrap_or_default();
            return Err(Error::system(format!(
                "specifying \"{column}={title}\" is not allowed"
            )));
        }
    }
    Ok(())
}

fn parse(output: &str, pids: &BTreeSet<i32>) -> Result<Table> {
    let mut lines = output.lines();
    let titles: Vec<String> = fields(lines.next().unwrap_or_default());
    let column = titles
        .iter()
        .position(|title| title == "PID")
        .ok_or_else(|| Error::system("Couldn't find PID field in ps output"))?;
    let mut rows = Vec::new();
    // With `m`, rows for the threads of a process follow it. They have `-` for a pid.
    let mut is_shown = false;
    for line in lines.filter(|line| !line.is_empty()) {
        let mut row = fields(line);
        let Some(pid) = row.get(column) else { continue };
        if pid != "-" {
            let number: i32 = pid
                .parse()
                .map_err(|error| Error::system(format!("Unexpected pid '{pid}': {error}")))?;
            is_shown = pids.contains(&number);
        }
        if is_shown {
            // The last column, the command, has spaces of its own.
            let rest = row.split_off(row.len().min(titles.len() - 1));
            row.push(rest.join(" "));
            rows.push(row);
        }
    }
    Ok((titles, rows))
}

fn fields(line: &str) -> Vec<String> {
    line.split_ascii_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_processes_are_shown() {
        let output = "  PID TTY  CMD\n   1 ?    init\n  42 ?    sh -c  sleep 1\n   - -    -\n  43 ?    other\n   - -    -\n";
        let (titles, rows) = parse(output, &[42].into()).unwrap();
        assert_eq!(titles, ["PID", "TTY", "CMD"]);
        assert_eq!(rows, [["42", "?", "sh -c sleep 1"], ["-", "-", "-"]]);
        let error = parse("TTY CMD\n", &[42].into()).unwrap_err();
        assert_eq!(error.message, "Couldn't find PID field in ps output");
        assert!(parse("", &[42].into()).is_err());
        let error = parse("PID\nx\n", &[42].into()).unwrap_err();
        assert!(error.message.starts_with("Unexpected pid 'x'"), "{error}");
    }

    #[test]
    fn no_other_column_may_be_called_pid() {
        for (args, fine) in [
            ("-ef", true),
            ("-o pid,comm", true),
            ("-o pid=PID", true),
            ("-o pid=PID -o user=WHO", true),
            ("-o ppid=PID", false),
            ("-o user= PIDS", false),
        ] {
            assert_eq!(check(args).is_ok(), fine, "{args}");
        }
    }
}
