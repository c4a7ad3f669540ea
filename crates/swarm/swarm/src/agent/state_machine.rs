//! Decides the next step of a task from its present and its desired state, like SwarmKit's `exec.Do`.

use swarm_wire::pb::TaskState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait until the desired state changes.
    Rest,
    /// Only report the next state.
    Move(TaskState, &'static str),
    Prepare,
    Start,
    /// Wait until the container ends by itself.
    Wait,
    Shutdown,
}

pub(crate) fn next_step(state: TaskState, desired: TaskState) -> Step {
    use TaskState::{
        Accepted, Assigned, Complete, New, Pending, Preparing, Ready, Running, Shutdown, Starting,
    };

    if desired >= Shutdown {
        return if state >= Complete {
            Step::Rest
        } else {
            Step::Shutdown
        };
    }
    if state > desired {
        return Step::Rest;
    }
    match state {
        Preparing => Step::Prepare,
        Starting => Step::Start,
        Running => Step::Wait,
        _ if state == desired => Step::Rest,
        New | Pending | Assigned => Step::Move(Accepted, "accepted"),
        Accepted => Step::Move(Preparing, "preparing"),
        Ready => Step::Move(Starting, "starting"),
        _ => Step::Rest,
    }
}

/// Returns the state of a task that has failed in `state`: REJECTED if it never started.
pub(crate) fn failed_state(state: TaskState) -> TaskState {
    if state < TaskState::Starting {
        TaskState::Rejected
    } else {
        TaskState::Failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(mut state: TaskState, desired: TaskState) -> Vec<Step> {
        let mut steps = Vec::new();
        loop {
            let step = next_step(state, desired);
            steps.push(step);
            state = match step {
                Step::Rest | Step::Wait | Step::Shutdown => return steps,
                Step::Move(next, _) => next,
                Step::Prepare => TaskState::Ready,
                Step::Start => TaskState::Running,
            };
        }
    }

    #[test]
    fn task_runs_up_to_its_desired_state() {
        let up = [
            Step::Move(TaskState::Accepted, "accepted"),
            Step::Move(TaskState::Preparing, "preparing"),
            Step::Prepare,
            Step::Move(TaskState::Starting, "starting"),
            Step::Start,
            Step::Wait,
        ];
        assert_eq!(path(TaskState::Assigned, TaskState::Running), up);
        let mut ready = up[..3].to_vec();
        ready.push(Step::Rest);
        assert_eq!(path(TaskState::Assigned, TaskState::Ready), ready);
        assert_eq!(path(TaskState::Ready, TaskState::Running), up[3..]);
    }

    #[test]
    fn only_tasks_that_have_not_ended_are_shut_down() {
        for state in [TaskState::Complete, TaskState::Failed, TaskState::Rejected] {
            assert_eq!(next_step(state, TaskState::Running), Step::Rest);
            assert_eq!(next_step(state, TaskState::Shutdown), Step::Rest);
        }
        for state in [
            TaskState::Assigned,
            TaskState::Preparing,
            TaskState::Running,
        ] {
            assert_eq!(next_step(state, TaskState::Shutdown), Step::Shutdown);
            assert_eq!(next_step(state, TaskState::Remove), Step::Shutdown);
        }
        assert_eq!(failed_state(TaskState::Preparing), TaskState::Rejected);
        assert_eq!(failed_state(TaskState::Starting), TaskState::Failed);
    }
}
