//! Tests of the reconciler in a simulated swarm.

mod allocation;
mod blocked_updates;
mod budgets;
mod drains;
mod fixed_addresses;
mod histories;
mod homes;
mod jobs;
mod placement;
mod restarts;
mod schedules;
mod updates;

use swarm_wire::prost_types;

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}
