//! Policy filters are updated from what has changed, and end with the rows that a new start gives.

use std::time::Duration;

use netstate::Mac;
use peers::{Identity, NameRecord, Protection, ServiceBinding};
use policy::Labels;
use proptest::prelude::*;

use super::*;
use crate::desired::{NetworkFilters, Rows};
use crate::model::Filtering;
use crate::{SharedNetwork, Subnet};

async fn world() -> World {
    let world = World::new().await;
    let network = SharedNetwork {
        id: "o".into(),
        name: "net-o".into(),
        driver: "overlay".into(),
        subnets: vec![Subnet {
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: Some([10, 0, 0, 1].into()),
            vni: 4097,
        }],
        vxlan_port: 4789,
        ..SharedNetwork::default()
    };
    world.controller.add_shared_network(network).await.unwrap();
    world
}

fn address(n: u16) -> IpAddr {
    let [high, low] = n.to_be_bytes();
    [10, 0, 1 + high, low].into()
}

fn service(name: u16, at: u16) -> ServiceBinding {
    ServiceBinding {
        id: format!("s{name}"),
        name: format!("web{name}"),
        virtual_ip: address(at).to_string(),
        ..ServiceBinding::default()
    }
}

fn peer(at: u16, host: u8) -> RemoteEndpoint {
    RemoteEndpoint {
        destinations: vec![address(at).into()],
        mac: Mac([2, 0, 0, 0, 0, host]),
        vtep: [192, 0, 2, host].into(),
        announced: 0,
        runs_docker: false,
        docker_esp: false,
    }
}

fn names(endpoint: u16, service: ServiceBinding) -> NameRecord {
    NameRecord {
        name: format!("task{endpoint}"),
        address: Some(address(endpoint)),
        service: service.into(),
        ..NameRecord::default()
    }
}

fn labels(service: u16, variant: usize) -> Labels {
    let variants: [&[(&str, &str)]; 6] = [
        &[],
        &[("team", "ops")],
        &[(policy::FROM, "service web0 on 80; label team=ops")],
        &[(policy::TO, "service web1 on 53; label team=ops on 54")],
        &[(policy::FROM, "service web1"), (policy::MODE, "audit")],
        &[(policy::TO, "10.0.1.0/31 on 80; 10.0.1.5 on 81")],
    ];
    let name = (
        "com.docker.swarm.service.name".into(),
        format!("web{service}"),
    );
    let pairs = variants[variant].iter();
    pairs
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .chain([name])
        .collect()
}

fn local(n: u16) -> String {
    container_id(&format!("c{n}"))
}

async fn start_task(world: &World, n: u16, service: ServiceBinding, labels: Labels) -> Result<()> {
    let c = &world.controller;
    let spec = world.spec(&format!("c{n}"));
    c.sandbox_create(SandboxSpec { labels, ..spec }).await?;
    let request = ConnectRequest {
        preallocated: true,
        service: Some(service),
        ..to_at("o", &address(n).to_string())
    };
    c.connect(&local(n), request).await?;
    c.activate(&local(n)).await
}

fn applied(world: &World) -> Rows {
    let mut rows = world.kernel.owners.lock().clone();
    rows.retain(|owner, _| owner.starts_with("guard/"));
    rows
}

fn computed_anew(world: &World) -> Rows {
    let state = world.controller.0.state();
    let mut rows = Rows::new();
    for (network, filtering) in &state.filtering {
        let mut filters = NetworkFilters::default();
        filters.mark(&state, network, Some(*filtering), None);
        filters.update(&state, network, None, usize::MAX);
        rows.extend(filters.pending);
    }
    rows
}

/// The numbers are so few that endpoints and services often claim the same address.
#[derive(Clone, Debug)]
enum Step {
    Peer(u16, Option<RemoteEndpoint>),
    Names(u16, Option<ServiceBinding>),
    Identity(u16, Option<Identity>),
    Start(u16, ServiceBinding, Labels),
    Relabel(u16, Labels),
    Stop(u16),
    Watch(bool),
    /// This host gets the tunnel address that some peers have.
    Vtep(u8),
    /// The kernel refuses the batch with this number.
    Refuse(usize),
    /// Filters that only linger are removed.
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    use proptest::option::weighted;
    let services = || (0..3u16, 3..7u16).prop_map(|(name, at)| service(name, at));
    let some_labels = || (0..3u16, 0..6usize).prop_map(|(name, variant)| labels(name, variant));
    let peers = (0..5u16, 1..4u8).prop_map(|(at, host)| peer(at, host));
    let identities = (some_labels(), any::<bool>()).prop_map(|(labels, stamps)| Identity {
        stamps,
        protection: policy::Policy::of_labels(&labels).unwrap().protection(),
        ..policy::identity("task", &labels)
    });
    prop_oneof![
        6 => (0..4u16, weighted(0.7, peers)).prop_map(|(n, peer)| Step::Peer(n, peer)),
        5 => (0..4u16, weighted(0.7, services())).prop_map(|(n, of)| Step::Names(n, of)),
        5 => (0..4u16, weighted(0.6, identities)).prop_map(|(n, new)| Step::Identity(n, new)),
        4 => (0..3u16, services(), some_labels()).prop_map(|(n, of, new)| Step::Start(n, of, new)),
        3 => (0..3u16, some_labels()).prop_map(|(n, new)| Step::Relabel(n, new)),
        2 => (0..3u16).prop_map(Step::Stop),
        1 => any::<bool>().prop_map(Step::Watch),
        1 => (0..2u8).prop_map(Step::Vtep),
        2 => (1..4usize).prop_map(Step::Refuse),
        1 => Just(Step::Wait),
    ]
}

/// Steps may fail: the kernel refuses some, and others are about a container that does not exist.
async fn take(world: &World, step: Step) {
    let c = &world.controller;
    match step {
        Step::Peer(n, peer) => c.set_peer("o", &format!("e{n}"), peer).await,
        Step::Names(n, service) => {
            let record = service.map(|service| names(n, service));
            c.set_names("o", &format!("e{n}"), record).await;
            forget_kept_identity(c, &format!("e{n}")).await;
        }
        Step::Identity(n, identity) => {
            c.0.state()
                .set_identity("o", &format!("e{n}"), identity.map(Arc::new));
            forget_kept_identity(c, &format!("e{n}")).await;
        }
        Step::Start(n, service, labels) => {
            c.sandbox_remove(&local(n)).await;
            let _ = start_task(world, n, service, labels).await;
        }
        Step::Relabel(n, labels) => {
            let _ = c.set_labels(&local(n), labels).await;
        }
        Step::Stop(n) => {
            c.sandbox_remove(&local(n)).await;
        }
        Step::Watch(true) => {
            c.0.policies.extend_watch();
        }
        Step::Watch(false) => c.0.policies.watching().period = None,
        Step::Vtep(host) => c.0.state().host.vtep = Some([192, 0, 2, host].into()),
        Step::Refuse(batch) => world.kernel.fail_in.store(batch, Ordering::SeqCst),
        Step::Wait => tokio::time::advance(Duration::from_secs(61)).await,
    }
}

/// A peer without names and identity keeps its last identity, which a new start cannot know.
async fn forget_kept_identity(c: &Controller, endpoint: &str) {
    if c.0.state().remote_identity("o", endpoint).is_none() {
        let peer = c.0.state().remote["o"].peers.get(endpoint).cloned();
        c.set_peer("o", endpoint, None).await;
        c.set_peer("o", endpoint, peer).await;
    }
}

async fn check(world: &World) {
    let c = &world.controller;
    world.kernel.fail_in.store(0, Ordering::SeqCst);
    let networks = Vec::from_iter(c.0.state().networks.keys().cloned());
    c.apply_names(&networks).await;
    assert_eq!(applied(world), computed_anew(world));
    let state = c.0.state();
    for network in state.all_networks() {
        assert_eq!(
            state.cached_filtering(network),
            state.needed_filtering(network)
        );
    }
    for remote in state.remote.values() {
        let protections = remote.identities.values().map(|known| known.protection);
        assert_eq!(
            remote.strictest_protection(),
            protections.max().unwrap_or(Protection::None)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_time: 20_000, ..ProptestConfig::default() })]
    #[test]
    fn updated_filter_rows_equal_those_computed_anew(
        rounds in proptest::collection::vec(proptest::collection::vec(step(), 1..5), 1..60),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
            let world = world().await;
            for steps in rounds {
                for step in steps {
                    take(&world, step).await;
                }
                check(&world).await;
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn flows_on_a_large_network_cost_what_changes() {
    let world = world().await;
    let c = &world.controller;
    start_task(&world, 0, service(0, 2000), labels(0, 0))
        .await
        .unwrap();
    for n in 1..=1200 {
        let mut state = c.0.state();
        let endpoint = format!("e{n}");
        state.set_names("o", &endpoint, Some(names(n, service(n, 2000 + n))));
        let remote = state.remote.get_mut("o").unwrap();
        remote.peers.set(endpoint.as_str(), Some(peer(n, 2)));
    }
    let is_announced = || {
        let all = c.local_endpoints().borrow().clone();
        all.networks["o"].values().any(|own| own.identity.is_some())
    };
    let batches = || world.kernel.batches.swap(0, Ordering::SeqCst);
    batches();
    c.traffic(Default::default()).await.unwrap();
    assert!(batches() >= 3, "the members come in slices");
    assert_eq!(world.kernel.rows("guard/member/").len(), 2 * 1201);
    assert!(!is_announced());
    check(&world).await;

    // A member that is computed again gets a new list of addresses.
    let known = async || {
        let all = c.0.policies.lock_filters().await;
        let members = all.networks["o"].filters.known().iter();
        std::collections::BTreeMap::from_iter(
            members.map(|(id, known)| (*id, known.addresses.as_ptr().addr())),
        )
    };
    let before = known().await;
    c.set_peer("o", "e7", Some(peer(1500, 3))).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut computed = known().await;
    computed.retain(|id, now| *now != before[id]);
    assert_eq!(computed.len(), 2, "the peer and its service");

    c.0.policies.watching().period = None;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(applied(&world), Rows::new());

    // A policy does not wait for slices, and needs the identities.
    c.set_labels(&local(0), labels(0, 2)).await.unwrap();
    assert_eq!(c.0.state().filtering["o"], Filtering::Enforce);
    assert_eq!(world.kernel.rows("guard/member/").len(), 2 * 1201);
    assert!(is_announced());
}

#[tokio::test]
async fn endpoints_keep_their_rights_and_filters_while_they_leave() {
    let world = world().await;
    let c = &world.controller;
    start_task(&world, 0, service(1, 9), labels(1, 2))
        .await
        .unwrap();
    c.set_peer("o", "e1", Some(peer(1, 2))).await;
    c.set_names("o", "e1", Some(names(1, service(0, 8)))).await;
    check(&world).await;
    let member = || world.kernel.rows("guard/member/o/10.0.1.1");
    let before = member();
    let group = policy::group(&c.0.state().remote_identity("o", "e1").unwrap());
    c.set_names("o", "e1", None).await;
    c.apply_names(&["o".into()]).await;
    assert_eq!(member(), before);
    assert!(
        world
            .kernel
            .rows("guard/rules/")
            .concat()
            .contains(&group.to_string())
    );

    // The removal has begun, and the links still exist.
    let filters = || ["guard/endpoint/", "guard/rules/"].map(|of| world.kernel.rows(of).len());
    let before = filters();
    c.0.state().set_sandbox(&local(0), None);
    c.apply_names(&["o".into()]).await;
    assert_eq!(filters(), before);
}
