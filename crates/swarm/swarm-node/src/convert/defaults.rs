//! Default values of a service spec, which `GET /services/{id}?insertDefaults=true` fills in.

use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;

use super::common::duration_pb;

const SECOND: i64 = 1_000_000_000;

pub fn insert_defaults(spec: &mut pb::ServiceSpec) {
    let task = spec.task.get_or_insert_default();
    if let Some(Runtime::Container(container)) = &mut task.runtime {
        let grace = &mut container.stop_grace_period;
        grace.get_or_insert_with(|| duration_pb(10 * SECOND));
        container.dns_config.get_or_insert_default();
    }
    task.resources.get_or_insert_default();
    task.placement.get_or_insert_default();
    let restart = task.restart.get_or_insert_with(|| pb::RestartPolicy {
        condition: pb::restart_policy::RestartCondition::Any.into(),
        ..Default::default()
    });
    restart.delay.get_or_insert_with(|| duration_pb(5 * SECOND));
    for update in [&mut spec.update, &mut spec.rollback] {
        let update = update.get_or_insert_with(|| pb::UpdateConfig {
            parallelism: 1,
            ..Default::default()
        });
        update
            .monitor
            .get_or_insert_with(|| duration_pb(5 * SECOND));
    }
}
