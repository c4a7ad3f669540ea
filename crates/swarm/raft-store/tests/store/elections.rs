//! Elections after the leader's death, message by message.

use std::collections::{BTreeMap, VecDeque};

use raft_store::MemberChange;
use raft_store::simulation::{Event, Manager, Replica, decode};
use swarm_wire::pb;

use crate::group::member;

struct Group(BTreeMap<u64, Manager>);

impl Group {
    /// Manager 1 leads the managers 1 to `size`.
    fn new(size: u64) -> Self {
        let mut group = Self([(1, Manager::first(member(1), 1).unwrap())].into());
        group.run(1, Replica::campaign, |_| true);
        for id in 2..=size {
            group.add(id, |_| true);
        }
        group
    }

    fn add(&mut self, id: u64, reaches: impl FnMut(u64) -> bool) {
        let joined = pb::JoinResponse {
            raft_id: id,
            members: (1..=id).map(member).collect(),
            ..Default::default()
        };
        self.0.insert(id, Manager::joined(joined, id).unwrap());
        let change = MemberChange::Add(member(id));
        self.run(
            1,
            |leader| leader.change_members(id, &change).unwrap(),
            reaches,
        );
    }

    /// Gives a manager an input, and delivers the messages that follow. A sender must know the receiver's address.
    fn run(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Replica),
        mut reaches: impl FnMut(u64) -> bool,
    ) {
        let events = self.0.get_mut(&id).unwrap().run(input).unwrap();
        let mut queue = VecDeque::from([(id, events)]);
        while let Some((from, events)) = queue.pop_front() {
            for event in events {
                if let Event::Send(sent) = event
                    && self.0[&from].status().members.contains_key(&sent.to)
                    && reaches(sent.to)
                {
                    let message = decode(&sent.parts).unwrap();
                    let receiver = self.0.get_mut(&sent.to).unwrap();
                    queue.push_back((sent.to, receiver.run(|r| r.step(message)).unwrap()));
                }
            }
        }
    }

    fn take_over(&mut self, id: u64) {
        self.run(id, |replica| replica.take_over(1), |to| to != 1);
    }
}

#[test]
fn a_manager_that_missed_the_commit_of_a_join_votes_for_the_new_one() {
    let mut group = Group::new(2);
    let mut is_first = true;
    group.add(3, |to| to != 2 || std::mem::take(&mut is_first));
    group.take_over(3);
    assert!(group.0[&3].status().leads);
}

#[test]
fn a_join_that_was_never_committed_is_forgotten() {
    let mut group = Group::new(3);
    group.add(4, |_| false);
    assert_eq!(group.0[&1].status().members.len(), 3);
    let restarted = group.0[&1].restart().unwrap();
    group.0.insert(1, restarted);
    group.run(2, |replica| replica.take_over(1), |_| true);
    assert_eq!(group.0[&1].status().leader, 2);
    assert_eq!(group.0[&1].status().members.len(), 3);
}

#[test]
fn a_second_request_for_votes_overrides_the_lease_too() {
    let mut group = Group::new(3);
    group.run(2, |replica| replica.take_over(1), |_| false);
    group.take_over(2);
    assert!(group.0[&2].status().leads);
}

#[test]
fn a_late_take_over_does_not_depose_the_successor() {
    let mut group = Group::new(3);
    group.take_over(2);
    group.take_over(3);
    assert!(group.0[&2].status().leads);
}

#[test]
fn a_follower_that_was_cut_off_does_not_depose_the_leader() {
    let mut group = Group::new(3);
    let term = group.0[&1].status().term;
    for second in 0..60 {
        let is_healed = second >= 45;
        for id in 1..=3 {
            group.run(id, Replica::tick, |to| is_healed || (id != 3 && to != 3));
        }
    }
    let returned = group.0[&3].status();
    assert_eq!((returned.leader, returned.term), (1, term));
}

#[test]
fn a_follower_that_starts_from_old_files_catches_up() {
    let mut group = Group::new(3);
    group.add(4, |_| true);
    let outdated = Group::new(3).0[&3].restart().unwrap();
    group.0.insert(3, outdated);
    for _ in 0..120 {
        for id in 1..=4 {
            group.run(id, Replica::tick, |_| true);
        }
    }
    assert_eq!(group.0[&3].status().members.len(), 4);
}
