//! Several clients change networks, sandboxes and peers at the same time, and then the daemon
//! restarts. Whatever the order was: every task has started, nothing leaks, and the next daemon has
//! the same state and asks the kernel for the same rows.
//!
//! The clock is simulated, so the clients' pauses and the kernel's latencies decide the order.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::time::{sleep, timeout};

use super::random_changes::{Action, action, carry_out, check_resources};
use super::swarm::{overlay, own, peer};
use super::*;
use crate::SharedNetwork;
use crate::model::Sandbox;

#[derive(Clone, Copy, Debug)]
enum Change {
    Local(Action),
    /// Replaces the client's task by one on a shared network.
    StartTask(u8),
    RemoveTask,
    Add(u8),
    Forget(u8),
    /// The caller stops waiting while the first overlay is added, or else forgotten.
    Abandon(bool),
    /// Sets or removes the client's peer on the first overlay.
    RemoteEndpoint(bool),
}

/// One client's changes, each after a pause in milliseconds.
type Script = Vec<(u64, Change)>;

fn change() -> impl Strategy<Value = Change> {
    let network = || prop_oneof![3 => Just(0), 1 => 1..3u8];
    prop_oneof![
        8 => action().prop_map(Change::Local),
        4 => network().prop_map(Change::StartTask),
        3 => Just(Change::RemoveTask),
        2 => network().prop_map(Change::Add),
        2 => network().prop_map(Change::Forget),
        1 => any::<bool>().prop_map(Change::Abandon),
        2 => any::<bool>().prop_map(Change::RemoteEndpoint),
    ]
}

/// Two overlays, and a network that each node creates itself.
fn shared(n: u8) -> SharedNetwork {
    match n {
        0 => overlay("o", false),
        1 => overlay("p", true),
        _ => own("q", "bridge", ""),
    }
}

/// Returns the network on which the client's task runs in the end.
async fn run_client(world: &World, client: u8, script: &Script) -> Option<String> {
    let c = &world.controller;
    let name = format!("task{client}");
    let task = container_id(&name);
    let mut runs_on: Option<String> = None;
    for (pause, change) in script {
        sleep(Duration::from_millis(*pause)).await;
        if matches!(change, Change::StartTask(_) | Change::RemoveTask)
            && let Some(network) = runs_on.take()
        {
            assert!(c.sandbox_remove(&task).await.is_empty());
            // Refused while others use the network.
            let _ = c.forget_shared_network(&network).await;
        }
        match *change {
            Change::Local(action) => drop(carry_out(world, action).await),
            Change::StartTask(n) => {
                let id = shared(n).id;
                let _hold = c.add_shared_network(shared(n)).await.unwrap();
                c.sandbox_create(world.spec(&name)).await.unwrap();
                let mut request = match n {
                    0 | 1 => to_at(&id, &format!("10.0.9.{}", 10 + client)),
                    _ => to(&id),
                };
                request.preallocated = true;
                c.connect(&task, request).await.expect("a task starts");
                runs_on = Some(id);
            }
            Change::RemoveTask => {}
            Change::Add(n) => drop(c.add_shared_network(shared(n)).await.unwrap()),
            Change::Forget(n) => drop(c.forget_shared_network(&shared(n).id).await),
            Change::Abandon(true) => {
                drop(timeout(Duration::ZERO, c.add_shared_network(shared(0))).await);
            }
            Change::Abandon(false) => {
                drop(timeout(Duration::from_millis(1), c.forget_shared_network("o")).await);
            }
            Change::RemoteEndpoint(present) => {
                let at = peer(&format!("10.0.9.{}", 20 + client), "192.0.2.1");
                c.set_peer("o", &name, at.filter(|_| present)).await;
            }
        }
    }
    runs_on
}

/// Networks, sandboxes, and the owners of the kernel's rows.
fn snapshot(world: &World) -> (Vec<Network>, Vec<Sandbox>, BTreeSet<String>) {
    let state = world.controller.0.state();
    let owners = world.kernel.owners.lock();
    (
        state.all_networks().cloned().collect(),
        state.sandboxes.values().cloned().collect(),
        owners.keys().cloned().collect(),
    )
}

async fn run_history(scripts: &[Script; 3], latencies: &[u64]) {
    let world = World::new().await;
    for action in [Action::Create(0), Action::Run(0), Action::Run(1)] {
        carry_out(&world, action).await.unwrap();
    }
    *world.kernel.latencies.lock() = latencies.iter().copied().collect();
    let client = |n: u8| run_client(&world, n, &scripts[usize::from(n)]);
    let clients = async { tokio::join!(client(0), client(1), client(2)) };
    let tasks = timeout(Duration::from_secs(60), clients).await;
    let tasks: [_; 3] = tasks.expect("the clients wait for each other").into();
    // The simulated clock stands still until abandoned writes have ended.
    sleep(Duration::from_millis(100)).await;
    check_resources(&world);

    let before = snapshot(&world);
    let alive: Vec<_> = { before.1.iter() }
        .map(|sandbox| sandbox.spec.container_id.clone())
        .collect();
    let world = world.restart(&alive).await;
    assert_eq!(snapshot(&world), before);
    check_resources(&world);
    for (client, network) in tasks.into_iter().enumerate() {
        let task = container_id(&format!("task{client}"));
        let endpoints = world.controller.endpoints(&task).into_values();
        let on: Vec<_> = endpoints.map(|endpoint| endpoint.network_id).collect();
        assert_eq!(on, Vec::from_iter(network), "task{client}");
    }
}

#[tokio::test(start_paused = true)]
async fn task_starts_while_the_last_one_of_its_network_is_removed() {
    for network in [0, 2] {
        for pause in 0..12 {
            let leaves = vec![(0, Change::StartTask(network)), (50, Change::RemoveTask)];
            let comes = vec![(52 + pause, Change::StartTask(network))];
            run_history(&[leaves, comes, Vec::new()], &[2]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn network_that_is_added_while_it_is_forgotten_is_stored() {
    let forgets = vec![(0, Change::Add(0)), (10, Change::Forget(0))];
    run_history(&[forgets, vec![(11, Change::Add(0))], Vec::new()], &[3]).await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn concurrent_changes_survive_a_restart(
        scripts in proptest::array::uniform3(vec((0..4u64, change()), 0..10)),
        latencies in vec(0..5u64, 1..8),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run_history(&scripts, &latencies));
    }
}
