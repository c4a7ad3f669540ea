//! Rows that nobody waits for are tried again after the kernel has refused them.

use std::time::Duration;

use peers::NameRecord;
use tokio::time::sleep;

use super::swarm::{overlay, peer, task};
use super::*;

const LONG: Duration = Duration::from_secs(60);

/// A host with one task on an overlay, and the task's container.
async fn with_task() -> (World, String) {
    let world = World::new().await;
    let c = &world.controller;
    c.add_shared_network(overlay("o", true)).await.unwrap();
    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, task("10.0.9.3", "web")).await.unwrap();
    (world, a)
}

#[tokio::test(start_paused = true)]
async fn refused_peer_is_tried_again() {
    let (world, _) = with_task().await;
    let (c, kernel) = (&world.controller, &world.kernel);
    *kernel.refuses.lock() = Some("via 192.0.2.1");
    c.set_peer("o", "bad", peer("10.0.9.7", "192.0.2.1")).await;
    kernel.fail_in.store(1, Ordering::SeqCst);
    c.set_peer("o", "good", peer("10.0.9.8", "192.0.2.2")).await;
    assert!(kernel.rows("peer/").is_empty());

    // A peer that is refused for long neither delays another one nor keeps the kernel busy.
    let before = kernel.batches.load(Ordering::SeqCst);
    sleep(LONG).await;
    assert!(kernel.has("via 192.0.2.2") && !kernel.has("via 192.0.2.1"));
    assert!(kernel.batches.load(Ordering::SeqCst) - before < 20);
    *kernel.refuses.lock() = None;
    sleep(LONG).await;
    assert!(kernel.has("via 192.0.2.1"));

    kernel.fail_in.store(1, Ordering::SeqCst);
    c.set_peer("o", "bad", None).await;
    sleep(LONG).await;
    assert!(!kernel.has("via 192.0.2.1"), "a removal is tried again");
    let before = kernel.batches.load(Ordering::SeqCst);
    sleep(LONG).await;
    assert_eq!(kernel.batches.load(Ordering::SeqCst), before);
}

#[tokio::test(start_paused = true)]
async fn refused_peer_costs_no_container_its_network_in_a_restart() {
    let (world, a) = with_task().await;
    let c = &world.controller;
    c.set_peer("o", "bad", peer("10.0.9.7", "192.0.2.1")).await;
    c.set_peer("o", "good", peer("10.0.9.8", "192.0.2.2")).await;
    let kernel = Arc::new(FakeKernel::default());
    *kernel.refuses.lock() = Some("via 192.0.2.1");
    let _world = world.restart_above(kernel.clone(), &[a]).await;
    assert!(kernel.has("net-o eth0") && kernel.has("via 192.0.2.2"));
    *kernel.refuses.lock() = None;
    sleep(LONG).await;
    assert!(kernel.has("via 192.0.2.1"));
}

#[tokio::test(start_paused = true)]
async fn refused_service_is_tried_again() {
    let (world, _) = with_task().await;
    let mut service = task("10.0.9.4", "db").service.unwrap();
    service.virtual_ip = "10.0.9.2".into();
    let record = NameRecord {
        name: "db.1".into(),
        address: Some([10, 0, 9, 4].into()),
        direct: true,
        service: service.into(),
        ..NameRecord::default()
    };
    *world.kernel.refuses.lock() = Some("service net-o");
    world.controller.set_names("o", "db", Some(record)).await;
    sleep(LONG).await;
    assert!(!world.kernel.has("service net-o"));
    *world.kernel.refuses.lock() = None;
    sleep(LONG).await;
    assert!(world.kernel.has("service net-o 10.0.9.2"));
}
