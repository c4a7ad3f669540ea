//! Tests that the resolvers get the rules with DNS names in time.

use std::time::Duration;

use super::*;
use crate::resolvers::{Names, Ports, Resolved, Resolvers, Served};

/// Keeps its requests, and hangs while they are locked. Every address has the name `api.test`.
#[derive(Debug, Default)]
struct FakeResolvers(tokio::sync::Mutex<Vec<Names>>);

#[async_trait]
impl Resolvers for FakeResolvers {
    async fn serve(&self, names: Names) -> Result<Served> {
        let resolved = Resolved {
            names: vec!["api.test".into()],
            ..Resolved::default()
        };
        let started = names
            .resolvers
            .keys()
            .map(|id| (id.clone(), Ok(Ports::default())));
        let served = Served {
            started: started.collect(),
            resolved: vec![resolved; names.asked.len()],
            ..Served::default()
        };
        self.0.lock().await.push(names);
        Ok(served)
    }
}

/// Starts a container on the default bridge, and then gives it a rule about a name.
async fn world() -> (World, Arc<FakeResolvers>, String) {
    let resolvers = Arc::new(FakeResolvers::default());
    let config = Config {
        resolvers: Some(resolvers.clone()),
        dns: vec!["192.0.2.53".into(), "10.77.0.53".into()],
        ..Config::default()
    };
    let world = World::with(config).await;
    world
        .controller
        .create(
            "other",
            CreateOptions {
                internal: true,
                ..with_subnet("10.77.0.0/24")
            },
        )
        .await
        .unwrap();
    let id = world.run("app", &["bridge"]).await.unwrap();
    set_policy(&world, &id, "api.test", "enforce").await;
    (world, resolvers, id)
}

async fn set_policy(world: &World, id: &str, rules: &str, mode: &str) {
    let labels = [(policy::TO, rules), (policy::MODE, mode)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    world
        .controller
        .set_labels(id, labels.into())
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_first_rule_about_a_name_comes_with_the_map() {
    let (world, resolvers, id) = world().await;
    let requests = resolvers.0.lock().await;
    let first = requests
        .iter()
        .find(|names| names.resolvers.contains_key(&id));
    assert_eq!(first.unwrap().resolved_map, Some(1));
    assert!(world.kernel.rows("guard/maps/").is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_host_asks_only_outside_servers_that_the_policy_would_block() {
    let (world, _, id) = world().await;
    for (rules, mode, from_host) in [
        ("api.test", "enforce", true),
        ("api.test", "audit", false),
        ("api.test; 192.0.2.53 on 53/udp", "enforce", true),
        ("api.test; 192.0.2.53 on 53, 53/udp", "enforce", false),
    ] {
        set_policy(&world, &id, rules, mode).await;
        let resolver = world.controller.0.state().resolvers[&id].clone();
        assert_eq!(resolver.upstreams[0].from_host, from_host, "{rules} {mode}");
        assert!(!resolver.upstreams[1].from_host, "{rules} {mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_resolvers_block_no_filter_and_cost_no_flow_its_name() {
    let (world, resolvers, id) = world().await;
    let context = &world.controller.0;
    world.controller.traffic(Default::default()).await.unwrap();
    let hanging = resolvers.0.lock().await;
    let flow = netstate::SeenFlow {
        endpoint: context.state().resolvers[&id].endpoints[0],
        member: None,
        peer: IpAddr::from([192, 0, 2, 1]),
        protocol: 6,
        port: 443,
        is_incoming: false,
        fault: None,
        is_dropped: false,
        is_probe: false,
        connections: 1,
        answered: 1,
        refused: 0,
        sent_bytes: 1,
        received_bytes: 1,
    };
    world.kernel.flows.lock().flows.push(flow);
    tokio::time::sleep(Duration::from_secs(2)).await;
    let locking = tokio::time::timeout(Duration::from_secs(1), context.policies.lock_filters());
    assert!(locking.await.is_ok());
    world.controller.traffic(Default::default()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(15)).await;
    drop(hanging);
    let flows = world
        .controller
        .traffic(Default::default())
        .await
        .unwrap()
        .flows;
    assert_eq!(flows.len(), 1);
    assert_eq!(flows[0].key.to.domain, "api.test");
    assert_eq!(flows[0].totals.connections, 1);
}
