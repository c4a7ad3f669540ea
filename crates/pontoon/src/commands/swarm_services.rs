//! `pontoon swarm changes` and `schedules`: what has happened to services.

use anyhow::Result;
use clap::ArgMatches;
use encodings::percent;
use engine_types::Time;
use engine_types::pontoon::{ScheduledJob, ServiceChange};

use super::client::{request, wants_json};
use super::table::{Table, print_all};

fn time(time: &Time) -> String {
    time.timestamp().strftime("%F %TZ").to_string()
}

fn print<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Result<()> {
    let rows = Vec::from_iter([head.map(String::from)].into_iter().chain(rows));
    let mut table = Table {
        widths: [0; N],
        gap: 3,
    };
    table.fit(&rows);
    let lines = rows.into_iter().map(|row| table.line(row));
    Ok(print_all(&String::from_iter(lines))?)
}

pub fn run_changes(matches: &ArgMatches) -> Result<()> {
    let service = matches
        .get_one::<String>("service")
        .map_or("", String::as_str);
    let path = format!("/pontoon/changes?service={}", percent::encode(service));
    let changes: Vec<ServiceChange> = serde_json::from_slice(&request(matches, "GET", &path)?)?;
    if wants_json(matches) {
        return Ok(print_all(&(serde_json::to_string(&changes)? + "\n"))?);
    }
    let row = |change: ServiceChange| {
        let action = if change.is_rollback {
            "rollback"
        } else {
            "update"
        };
        [
            time(&change.time),
            change.client,
            change.node,
            action.into(),
            change.fields.join(", "),
        ]
    };
    print(
        ["TIME", "CLIENT", "MANAGER", "ACTION", "FIELDS"],
        changes.into_iter().map(row),
    )
}

pub fn run_schedules(matches: &ArgMatches) -> Result<()> {
    let body = request(matches, "GET", "/pontoon/schedules")?;
    let jobs: Vec<ScheduledJob> = serde_json::from_slice(&body)?;
    if wants_json(matches) {
        return Ok(print_all(&(serde_json::to_string(&jobs)? + "\n"))?);
    }
    let row = |job: ScheduledJob| {
        let last = job.last_run.as_ref().map_or("never".into(), time);
        let mut next = job.next_run.as_ref().map_or("never".into(), time);
        if job.is_missed {
            next += " (missed)";
        }
        [job.name, job.schedule, last, next, job.error]
    };
    print(
        ["JOB", "SCHEDULE", "LAST RUN", "NEXT RUN", "ERROR"],
        jobs.into_iter().map(row),
    )
}
