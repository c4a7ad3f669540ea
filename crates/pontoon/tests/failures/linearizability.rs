//! Checks that a history of operations on one object is linearizable: each seems to have happened at one moment between its start
//! and its end (Wing and Gong's search, with a memory of what was tried).

use std::collections::HashSet;
use std::time::Instant;

/// What was done with an object that exists with a value, or does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Create(u64),
    Update(u64),
    Remove,
    /// With the answer; `None`: there was no such object.
    Read(Option<u64>),
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub action: Action,
    pub start: Instant,
    /// `None` if nobody knows whether it has taken effect, or will.
    pub end: Option<Instant>,
}

/// Returns the object after the action, if that was possible.
fn apply(object: Option<u64>, action: Action) -> Option<Option<u64>> {
    match action {
        Action::Create(value) => object.is_none().then_some(Some(value)),
        Action::Update(value) => object.is_some().then_some(Some(value)),
        Action::Remove => object.is_some().then_some(None),
        Action::Read(answer) => (answer == object).then_some(object),
    }
}

/// The value of an unanswered write that nobody has read.
const UNREAD: u64 = u64::MAX;

pub fn is_linearizable(history: &[Operation]) -> bool {
    // Unanswered writes that nobody has read are all alike. Told apart, each would double the search.
    let is_unread = |value| {
        history
            .iter()
            .all(|other| other.action != Action::Read(Some(value)))
    };
    let mut history = history.to_vec();
    history.retain(|operation| {
        operation.end.is_some()
            || !matches!(operation.action, Action::Update(value) if is_unread(value))
    });
    for operation in history
        .iter_mut()
        .filter(|operation| operation.end.is_none())
    {
        if matches!(operation.action, Action::Create(value) if is_unread(value)) {
            operation.action = Action::Create(UNREAD);
        }
    }
    search(
        &history,
        &mut vec![false; history.len()],
        None,
        &mut HashSet::new(),
    )
}

fn search(
    history: &[Operation],
    done: &mut Vec<bool>,
    object: Option<u64>,
    tried: &mut HashSet<(Vec<bool>, Option<u64>)>,
) -> bool {
    let left = || (0..history.len()).filter(|n| !done[*n]);
    // The next one has started before any other has ended.
    let Some(first_end) = left().filter_map(|n| history[n].end).min() else {
        return true;
    };
    if !tried.insert((done.clone(), object)) {
        return false;
    }
    let mut next: Vec<_> = left().filter(|n| history[*n].start <= first_end).collect();
    // Unanswered calls that have started are interchangeable if their actions are equal.
    let mut unanswered = HashSet::new();
    next.retain(|n| history[*n].end.is_some() || unanswered.insert(history[*n].action));
    next.into_iter().any(|n| {
        let Some(object) = apply(object, history[n].action) else {
            return false;
        };
        done[n] = true;
        let found = search(history, done, object, tried);
        done[n] = false;
        found
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Action::{Create, Read, Remove, Update};
    use super::*;

    #[test]
    fn stale_reads_and_lost_changes_are_noticed() {
        let zero = Instant::now();
        let at = |seconds| zero + Duration::from_secs(seconds);
        let history = |operations: &[(Action, u64, Option<u64>)]| -> Vec<Operation> {
            let operation = |(action, start, end): &(Action, u64, Option<u64>)| Operation {
                action: *action,
                start: at(*start),
                end: end.map(at),
            };
            operations.iter().map(operation).collect()
        };
        let check = |operations: &[_]| is_linearizable(&history(operations));
        assert!(check(&[
            (Create(1), 0, Some(1)),
            (Update(2), 2, Some(5)),
            (Read(Some(1)), 3, Some(4)),
            (Read(Some(2)), 3, Some(6)),
            (Remove, 7, Some(8)),
            (Read(None), 9, Some(10)),
        ]));
        // What was read by one client is older than what another one has read before.
        assert!(!check(&[
            (Create(1), 0, Some(1)),
            (Update(2), 2, Some(9)),
            (Read(Some(2)), 3, Some(4)),
            (Read(Some(1)), 5, Some(6)),
        ]));
        // Sixty unknown changes explain no value that nobody has written, and the search ends.
        let unknown = (1..=20).flat_map(|value| [Create(value), Update(100 + value), Remove]);
        let mut many = Vec::from_iter(unknown.map(|action| (action, 0, None)));
        many.extend([(Read(Some(107)), 1, Some(2)), (Read(None), 3, Some(4))]);
        assert!(check(&many));
        many.push((Read(Some(99)), 5, Some(6)));
        assert!(!check(&many));
        // An unknown change takes effect late, or never.
        let unknown = [
            (Create(1), 0, Some(1)),
            (Update(2), 2, None),
            (Read(Some(1)), 3, Some(4)),
        ];
        assert!(check(&unknown));
        assert!(check(
            &[&unknown[..], &[(Read(Some(2)), 5, Some(6))]].concat()
        ));
        assert!(!check(
            &[&unknown[..], &[(Read(None), 5, Some(6))]].concat()
        ));
    }
}
