//! Lists the scheduled jobs, for `pontoon swarm schedules`, `doctor` and the metrics.

use std::time::SystemTime;

use engine_types::pontoon::ScheduledJob;
use engine_types::{Result, Time};
use raft_store::State;
use swarm::schedule;

use super::lookup::Named as _;
use crate::node::Cluster;

impl Cluster {
    pub async fn schedules(&self) -> Result<Vec<ScheduledJob>> {
        Ok(scheduled_jobs(&self.view().await?))
    }
}

pub(crate) fn scheduled_jobs(view: &State) -> Vec<ScheduledJob> {
    let time = |at: SystemTime| {
        Some(Time::from_unix(
            jiff::Timestamp::try_from(at).ok()?.as_second(),
            0,
        ))
    };
    let mut jobs = Vec::new();
    for service in view.services.values() {
        let Some(run) = swarm::last_run(view, service, SystemTime::now()) else {
            continue;
        };
        let schedule = service.spec.as_ref().and_then(schedule::text);
        jobs.push(ScheduledJob {
            name: service.name().into_owned(),
            schedule: schedule.unwrap_or_default().to_owned(),
            last_run: run.began.and_then(time),
            next_run: run.next.and_then(time),
            error: run.failure.unwrap_or_default(),
            is_missed: run.is_next_missed,
        });
    }
    jobs.sort_by(|a, b| a.name.cmp(&b.name));
    jobs
}
