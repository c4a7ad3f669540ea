//! Checks that services would survive the loss of a node with their data and their images, and that scheduled jobs run. Only a manager answers.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::pontoon::{ScheduledJob, VolumeCopy};
use engine_types::system::Info;

use crate::report::Report;
use crate::requests::{get, survey};

pub async fn check(report: &mut Report, host: &str) {
    // The check of the nodes reports a daemon that does not answer, and a manager without a quorum.
    let Ok(Info { swarm, .. }) = get(host, "/info").await else {
        return;
    };
    if !swarm.control_available || !swarm.error.is_empty() {
        return;
    }
    let (copies, missing) = tokio::join!(
        survey::<Vec<VolumeCopy>>(host, "/pontoon/volumes"),
        survey::<BTreeMap<String, Vec<String>>>(host, "/pontoon/missing-images"),
    );
    let copies = report
        .known("volumes", "the copies of volumes", copies)
        .unwrap_or_default();
    let missing = report
        .known("images", "the managers' images", missing)
        .unwrap_or_default();
    let jobs = survey::<Vec<ScheduledJob>>(host, "/pontoon/schedules").await;
    for job in report
        .known("jobs", "the scheduled jobs", jobs)
        .unwrap_or_default()
    {
        check_job(report, &job);
    }
    for same_name in copies.chunk_by(|a, b| a.name == b.name) {
        check_copies(report, same_name);
    }
    for (manager, services) in missing {
        report.warning(
            "images",
            format!(
                "manager {manager} could not take over yet: it lacks images of {}",
                services.join(", ")
            ),
            "wait until it has copied them; its log says what keeps it from that. If no node has one, deploy a new build",
        );
    }
}

fn check_job(report: &mut Report, job: &ScheduledJob) {
    let name = &job.name;
    if !job.error.is_empty() {
        report.warning(
            "jobs",
            format!("the last run of job {name} has failed: {}", job.error),
            &format!(
                "see docker service logs {name}; docker service update --force {name} runs it again"
            ),
        );
    }
    if let Some(due) = job.next_run.as_ref().filter(|_| job.is_missed) {
        report.warning(
            "jobs",
            format!("job {name} has missed its run of {}", due.as_str()),
            &format!(
                "it begins when the last one has ended: see docker service ps --no-trunc {name}"
            ),
        );
    }
}

fn check_copies(report: &mut Report, copies: &[VolumeCopy]) {
    let filled = Vec::from_iter(
        copies
            .iter()
            .filter(|copy| copy.has_data == Some(true) && !copy.is_moved),
    );
    let services = BTreeSet::from_iter(copies.iter().flat_map(|copy| &copy.expect_one_copy));
    let ([first, _, ..], Some(service)) = (&filled[..], services.first()) else {
        return;
    };
    let nodes = Vec::from_iter(filled.iter().map(|copy| copy.node.as_str()));
    report.warning(
        "volumes",
        format!("volume {} has data on {}, but {service} expects one copy", first.name, nodes.join(" and ")),
        "pontoon swarm volumes shows which one is in use, and the other may be newer: compare them before you remove one",
    );
}
