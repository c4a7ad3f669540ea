//! Kills the daemon at every step of each kind of change and checks that the next one recovers.

use super::random_changes::{Action, Model, carry_out, check, crash};
use super::*;

/// Three networks, one with both families and one unused, and two containers on them. The first publishes ports.
const BEFORE: [Action; 8] = [
    Action::Create(0),
    Action::Create(2),
    Action::Create(3),
    Action::Run(0),
    Action::Run(1),
    Action::Connect(0, 0),
    Action::Connect(1, 0),
    Action::Connect(1, 2),
];

async fn prepared() -> (World, Model) {
    let world = World::new().await;
    let mut model = Model::default();
    for action in BEFORE {
        carry_out(&world, action).await.unwrap();
        model = model.after(action).unwrap();
    }
    check(&world, &model);
    (world, model)
}

/// More steps than any change takes.
const MANY: usize = 40;

async fn at_every_step(action: Action, least: usize) {
    let mut crashes = 0;
    for at in 1..MANY {
        let (world, mut model) = prepared().await;
        let (world, ended) = crash(world, &mut model, action, at).await;
        check(&world, &model);
        // An unfinished change can be made now, and everything can be removed.
        if let Some(after) = model.after(action) {
            carry_out(&world, action).await.unwrap();
            model = after;
            check(&world, &model);
        }
        for undo in [Action::Stop(0), Action::Stop(1), Action::Stop(2)] {
            carry_out(&world, undo).await.unwrap();
            model = model.after(undo).unwrap();
        }
        for n in 0..4 {
            if let Some(after) = model.after(Action::Remove(n)) {
                carry_out(&world, Action::Remove(n)).await.unwrap();
                model = after;
            }
        }
        check(&world, &model);
        assert_eq!(model, Model::default());
        if ended {
            break;
        }
        crashes += 1;
    }
    assert!(
        (least..MANY - 1).contains(&crashes),
        "{action:?}: {crashes} steps"
    );
}

#[tokio::test]
async fn create_and_remove_a_network() {
    // Reading the host's routes and changing the kernel each have a step before and after.
    at_every_step(Action::Create(1), 4).await;
    // The unused network.
    at_every_step(Action::Remove(3), 2).await;
}

#[tokio::test]
async fn make_and_remove_a_sandbox() {
    at_every_step(Action::Run(2), 2).await;
    at_every_step(Action::Stop(0), 2).await;
    at_every_step(Action::Stop(1), 2).await;
}

#[tokio::test]
async fn connect_and_disconnect() {
    at_every_step(Action::Connect(0, 2), 2).await;
    at_every_step(Action::Disconnect(1, 2), 2).await;
    // Removes the last network and the published ports.
    at_every_step(Action::Disconnect(0, 0), 2).await;
}
