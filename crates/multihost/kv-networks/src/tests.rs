//! Several hosts above one store in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cnm::{SharedNetwork, Subnet};
use engine_types::network::{CreateOptions, IPAM, IPAMConfig};
use ipnet::IpNet;
use kv::{Expected, Memory, Store as _};
use netstate::Mac;
use peers::{LocalEndpoint, LocalEndpoints, News, PeerExchange as _};
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::time::sleep;

use crate::Host;
use crate::catalog::Catalog;
use crate::exchange::Exchange;
use crate::hosts::Hosts;
use crate::reservations::{EndpointId, Reservations};

fn network(subnet: &str) -> SharedNetwork {
    let subnet: IpNet = subnet.parse().unwrap();
    SharedNetwork {
        id: "net".into(),
        subnets: vec![Subnet {
            subnet,
            gateway: subnet.hosts().next(),
            vni: 1,
        }],
        ipam: vec![IPAMConfig::default()],
        ..SharedNetwork::default()
    }
}

/// A host with its containers and their addresses.
struct TestHost {
    store: Memory,
    reservations: Reservations,
    name: String,
    containers: BTreeMap<String, IpNet>,
    /// Containers whose addresses others have taken while the host was gone.
    lost: BTreeSet<EndpointId>,
    is_present: bool,
}

impl TestHost {
    fn new(store: &Memory, name: &str) -> Self {
        let store = store.another_host();
        Self {
            reservations: Reservations::new(hosts(&store), name),
            store,
            name: name.into(),
            containers: BTreeMap::new(),
            lost: BTreeSet::new(),
            is_present: false,
        }
    }

    fn local(&self) -> LocalEndpoints {
        let endpoint = |address: &IpNet| LocalEndpoint {
            identity: None,
            address: *address,
            address_v6: None,
            mac: Mac([2, 0, 0, 0, 0, 1]),
            tunnelled: true,
            docker_esp: false,
            record: None,
        };
        let endpoints = self.containers.iter();
        let endpoints = endpoints.map(|(id, address)| (id.clone(), endpoint(address)));
        LocalEndpoints {
            networks: [("net".to_owned(), endpoints.collect())].into(),
        }
    }

    /// Registers the host, as a new session does.
    async fn come(&mut self) {
        self.store.set_down(false);
        let key = format!("hosts/{}", self.name);
        let value = serde_json::to_vec(&host(&self.name, 1)).unwrap();
        self.store
            .put(&key, &value, Expected::Anything, None)
            .await
            .unwrap();
        self.lost = self.reservations.confirm(&self.local()).await.unwrap();
        self.release().await;
        self.is_present = true;
    }

    /// Cuts the host off until its lease has expired. Its containers keep running.
    async fn go(&mut self) {
        let key = format!("hosts/{}", self.name);
        self.store.delete(&key, Expected::Anything).await.unwrap();
        self.store.set_down(true);
        self.is_present = false;
    }

    async fn start(&mut self, container: &str, network: &SharedNetwork) {
        let reserved = self
            .reservations
            .reserve(network, container, &[], &self.local())
            .await;
        match reserved {
            Ok(addresses) => drop(self.containers.insert(container.into(), addresses[0])),
            Err(_) => self.release().await,
        }
    }

    async fn stop(&mut self) {
        if let Some((container, _)) = self.containers.pop_first() {
            self.reservations.forget("net", &container);
            self.release().await;
        }
    }

    async fn release(&self) {
        let local = Arc::new(self.local());
        let _ = self
            .reservations
            .release_unused("net", || local.clone())
            .await;
    }

    /// Addresses that other hosts are told of.
    fn announced(&self) -> impl Iterator<Item = IpAddr> {
        let containers = self.containers.iter();
        let own = containers.filter(|(id, _)| !self.lost.contains(&("net".into(), (*id).clone())));
        own.map(|(_, address)| address.addr())
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start,
    Stop,
    Come,
    Go,
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        6 => Just(Step::Start),
        2 => Just(Step::Stop),
        1 => Just(Step::Come),
        1 => Just(Step::Go),
    ];
    vec((0..3_usize, step), 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// 13 addresses for three hosts: they run out, and those of absent hosts are taken over.
    #[test]
    fn present_hosts_never_announce_the_same_address(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let store = Memory::default();
            let network = network("10.0.0.0/28");
            let mut hosts = ["a", "b", "c"].map(|name| TestHost::new(&store, name));
            for host in &mut hosts {
                host.come().await;
            }
            for (number, (host, step)) in steps.into_iter().enumerate() {
                let host = &mut hosts[host];
                match step {
                    Step::Start => host.start(&number.to_string(), &network).await,
                    Step::Stop => host.stop().await,
                    Step::Come if !host.is_present => host.come().await,
                    Step::Go if host.is_present => host.go().await,
                    Step::Come | Step::Go => {}
                }
                let mut seen = BTreeSet::new();
                for host in hosts.iter().filter(|host| host.is_present) {
                    for address in host.announced() {
                        assert!(seen.insert(address), "{address} is on two hosts");
                    }
                }
                let present = hosts.iter().filter(|host| host.is_present);
                let reserved = store.list("addresses/net").await.unwrap();
                let holders: Vec<_> = present.flat_map(TestHost::announced).collect();
                assert!(reserved.len() >= holders.len());
            }
            // Nothing is left once all containers have stopped.
            for host in &mut hosts {
                host.come().await;
                while !host.containers.is_empty() {
                    host.stop().await;
                }
            }
            assert_eq!(store.list("addresses").await.unwrap(), []);
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_start_many_containers_at_once() {
    let store = Memory::default();
    let mut tasks = tokio::task::JoinSet::new();
    for name in ["a", "b", "c"] {
        let mut host = TestHost::new(&store, name);
        host.come().await;
        tasks.spawn(async move {
            for number in 0..84 {
                host.start(&number.to_string(), &network("10.0.0.0/24"))
                    .await;
            }
            host.containers.into_values().collect::<Vec<_>>()
        });
    }
    let all: Vec<_> = tasks.join_all().await.concat();
    // All but the network, its gateway and the broadcast address.
    assert_eq!(all.len(), 252);
    assert_eq!(all.into_iter().collect::<BTreeSet<_>>().len(), 252);
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn loser_of_an_address_leaves_it_to_the_winner_on_the_same_host() {
    let store = Memory::default();
    let host = TestHost::new(&store, "a");
    let address = IpAddr::from([10, 0, 0, 2]);
    let put = |container| {
        host.reservations
            .put("net", address, container, Expected::Absent)
    };
    host.store.set_delay(SECOND);
    let winner = async {
        sleep(SECOND / 2).await;
        host.store.set_delay(Duration::ZERO);
        put("winner").await
    };
    let results = tokio::join!(put("loser"), winner);
    assert_eq!(results, (Ok(false), Ok(true)));
    host.release().await;
    assert_eq!(store.list("addresses").await.unwrap().len(), 1);
    host.reservations.forget("net", "winner");
    host.release().await;
    assert_eq!(store.list("addresses").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn slow_release_spares_the_next_holder_of_an_address() {
    let store = Memory::default();
    let mut host = TestHost::new(&store, "a");
    let put = |last, container| {
        let address = IpAddr::from([10, 0, 0, last]);
        host.reservations
            .put("net", address, container, Expected::Absent)
    };
    host.containers
        .insert("former".into(), "10.0.0.2/24".parse().unwrap());
    put(2, "former").await.unwrap();
    put(3, "forgotten").await.unwrap();
    host.reservations.forget("net", "forgotten");
    let release_all = || host.reservations.release_unused("net", Arc::default);
    host.store.set_delay(SECOND);
    // While the release deletes the forgotten key, one container stops and another one gets its address.
    let meanwhile = async {
        sleep(SECOND + SECOND / 2).await;
        host.store.set_delay(Duration::ZERO);
        host.reservations.forget("net", "former");
        release_all().await.unwrap();
        assert!(put(2, "next").await.unwrap());
    };
    tokio::join!(host.release(), meanwhile);
    release_all().await.unwrap();
    assert_eq!(store.list("addresses").await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn slow_request_gets_no_address_without_keeping_it_reserved() {
    let store = Memory::default();
    let mut host = TestHost::new(&store, "a");
    host.come().await;
    host.start("first", &network("10.0.0.0/24")).await;
    let address = host.containers["first"].addr();
    let reservations = &host.reservations;
    let local = host.local();
    host.store.set_delay(SECOND);
    let slow = reservations.put("net", address, "second", Expected::Absent);
    let first_leaves = async {
        sleep(SECOND / 2).await;
        host.store.set_delay(Duration::ZERO);
        for local in [Arc::new(local), Arc::default()] {
            let released = reservations.release_unused("", || local.clone());
            released.await.unwrap();
        }
    };
    let has_address = tokio::join!(slow, first_leaves).0.unwrap();
    host.containers.clear();
    host.release().await;
    let reserved = store.list("addresses").await.unwrap();
    assert_eq!(reserved.len(), usize::from(has_address));
}

#[tokio::test(start_paused = true)]
async fn address_is_released_although_its_confirmation_was_interrupted() {
    let store = Memory::default();
    let mut host = TestHost::new(&store, "a");
    let address = "10.0.0.2/24".parse().unwrap();
    host.containers.insert("old".into(), address);
    host.store.set_delay(SECOND);
    let local = host.local();
    let confirm = host.reservations.confirm(&local);
    assert!(tokio::time::timeout(SECOND * 3 / 2, confirm).await.is_err());
    // The request has reached the store all the same.
    let other = TestHost::new(&store, "a").reservations;
    other.confirm(&local).await.unwrap();
    host.come().await;
    assert_eq!(store.list("addresses").await.unwrap().len(), 1);
    host.stop().await;
    assert_eq!(store.list("addresses").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn late_write_of_an_earlier_confirmation_loses_no_address() {
    let store = Memory::default();
    let mut host = TestHost::new(&store, "a");
    let address = "10.0.0.2/24".parse().unwrap();
    host.containers.insert("old".into(), address);
    host.store.set_delay(SECOND);
    let local = host.local();
    let late_write = async {
        sleep(SECOND * 3 / 2).await;
        let earlier = TestHost::new(&store, "a").reservations;
        earlier.confirm(&local).await.unwrap();
    };
    let (lost, ()) = tokio::join!(host.reservations.confirm(&local), late_write);
    assert_eq!(lost.unwrap(), BTreeSet::new());
}

#[tokio::test]
async fn lost_address_can_be_reclaimed_once_no_other_host_has_it() {
    let store = Memory::default();
    let [mut a, mut b] = ["a", "b"].map(|name| TestHost::new(&store, name));
    let address: IpNet = "10.0.0.2/24".parse().unwrap();
    a.containers.insert("new".into(), address);
    a.come().await;
    b.containers.insert("old".into(), address);
    b.come().await;
    let lost = b.lost.first().unwrap();
    assert!(!b.reservations.can_reclaim(lost, &b.local()).await);
    a.stop().await;
    assert!(b.reservations.can_reclaim(lost, &b.local()).await);
    // Another container of the same host has asked for the address.
    let asked = b
        .reservations
        .put("net", address.addr(), "third", Expected::Absent);
    assert!(asked.await.unwrap());
    assert!(b.reservations.can_reclaim(lost, &b.local()).await);
    let without = LocalEndpoints::default();
    assert!(!b.reservations.can_reclaim(lost, &without).await);
}

/// Host `a` starts a container. After `requests` of its requests, host `b` stops the first of its `used`
/// containers, and a new host asks for the address that ends in `wanted`. Returns the addresses of both new containers.
async fn start_beside_a_new_host(
    subnet: &str,
    used: u8,
    requests: u32,
    wanted: u8,
) -> [Option<IpNet>; 2] {
    let store = Memory::default();
    let network = network(subnet);
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| TestHost::new(&store, name));
    a.come().await;
    b.come().await;
    let reserve = async |host: &TestHost, container: &str, last: u8| {
        let wanted = [IpAddr::from([10, 0, 0, last])];
        let local = host.local();
        let reserved = host
            .reservations
            .reserve(&network, container, &wanted, &local);
        reserved.await.ok().map(|addresses| addresses[0])
    };
    for last in 2..2 + used {
        let address = reserve(&b, &last.to_string(), last).await.unwrap();
        b.containers.insert(last.to_string(), address);
    }
    a.store.set_delay(SECOND);
    let others = async {
        sleep(SECOND * requests + SECOND / 2).await;
        b.stop().await;
        c.come().await;
        reserve(&c, "other", wanted).await
    };
    let ((), other) = tokio::join!(a.start("own", &network), others);
    [a.containers.remove("own"), other]
}

#[tokio::test(start_paused = true)]
async fn address_that_becomes_free_while_the_last_one_is_lost_is_found() {
    for requests in (0..8).cycle().take(80) {
        let [own, _] = start_beside_a_new_host("10.0.0.0/29", 4, requests, 6).await;
        assert!(own.is_some(), "after {requests} requests");
    }
}

#[tokio::test(start_paused = true)]
async fn host_that_has_just_come_keeps_its_address() {
    for requests in (0..8).cycle().take(80) {
        let [own, other] = start_beside_a_new_host("10.0.0.0/30", 1, requests, 2).await;
        assert!(other.is_some());
        assert_eq!(own, None, "after {requests} requests");
    }
}

#[tokio::test]
async fn one_request_reserves_an_address() {
    let store = Memory::default();
    let mut host = TestHost::new(&store, "a");
    host.come().await;
    let before = store.requests();
    host.start("c", &network("10.0.0.0/8")).await;
    assert_eq!(store.requests() - before, 1);
    assert_eq!(host.containers.len(), 1);
}

fn hosts(store: &Memory) -> Hosts {
    Hosts {
        store: Arc::new(store.clone()),
        directory: "hosts".into(),
    }
}

fn host(id: &str, last: u8) -> Host {
    Host {
        id: id.into(),
        address: [192, 0, 2, last].into(),
        boot: format!("boot {last}"),
        networks: Vec::new(),
    }
}

#[tokio::test]
async fn hosts_with_the_same_name_or_id_are_refused() {
    let store = Memory::default();
    let hosts = hosts(&store);
    let lease = store.lease(Duration::from_secs(60)).await.unwrap();
    hosts.register("h1", &host("a", 1), &lease).await.unwrap();
    // Its daemon restarts.
    hosts.register("h1", &host("a", 1), &lease).await.unwrap();
    // It had another address when the record was written.
    let mut moved = host("a", 1);
    moved.address = [192, 0, 2, 9].into();
    for host in [moved, host("a", 1)] {
        hosts.register("h1", &host, &lease).await.unwrap();
    }
    let refused = async |name: &str, id: &str| {
        let other = hosts.register(name, &host(id, 2), &lease).await;
        other.unwrap_err().message
    };
    let same_name = "the host at 192.0.2.1 is called h1 as well: each host needs a name of its own";
    assert_eq!(refused("h1", "b").await, same_name);
    for name in ["h1", "h2"] {
        let same_id = refused(name, "a").await;
        assert!(
            same_id.starts_with("host h1 at 192.0.2.1 has the same engine id: waiting"),
            "{same_id}"
        );
    }
    lease.revoke().await;
    let lease = store.lease(Duration::from_secs(60)).await.unwrap();
    hosts.register("h1", &host("b", 2), &lease).await.unwrap();
}

#[tokio::test]
async fn endpoints_reach_other_hosts_and_go_with_their_lease() {
    let store = Memory::default();
    let mut a = TestHost::new(&store, "a");
    a.containers
        .insert("c".into(), "10.0.0.5/24".parse().unwrap());
    let (from, to) = (host("a", 1), host("b", 2));
    let (from, to) = (
        Exchange::new(hosts(&store), from),
        Exchange::new(hosts(&store), to),
    );
    from.announce(&a.local()).await;
    a.containers.clear();
    to.announce(&a.local()).await;
    let complete = News::Complete {
        network: "net".into(),
        endpoints: BTreeSet::new(),
    };
    assert_eq!(to.next().await, Some(complete));
    let lease = store.lease(Duration::from_secs(60)).await.unwrap();
    let none = BTreeSet::new();
    tokio::select! {
        () = from.publisher.publish(&lease, &none) => {}
        (first, news) = async { (to.next().await, to.next().await) } => {
            std::assert_matches!(first, Some(News::Identity { .. }), "{first:?}");
            let Some(News::RemoteEndpoint { peer: Some(peer), .. }) = news else { panic!("{news:?}") };
            assert_eq!(peer.vtep, IpAddr::from([192, 0, 2, 1]));
            assert_eq!(peer.destinations, ["10.0.0.5/32".parse().unwrap()]);
        }
    }
    std::assert_matches!(to.next().await, Some(News::Names { record: None, .. }));
    lease.revoke().await;
    std::assert_matches!(
        to.next().await,
        Some(News::RemoteEndpoint { peer: None, .. })
    );
}

#[test]
fn networks_get_subnets_and_vnis_of_their_own() {
    let mut catalog = Catalog::default();
    let with_subnet = |subnet: &str, ipv6| CreateOptions {
        driver: "overlay".into(),
        enable_ipv6: Some(ipv6),
        ipam: Some(IPAM {
            config: Some(vec![IPAMConfig {
                subnet: subnet.into(),
                ..IPAMConfig::default()
            }]),
            ..IPAM::default()
        }),
        ..CreateOptions::default()
    };
    catalog
        .add("1", "one", &CreateOptions::default(), &[], &[])
        .unwrap();
    catalog
        .add("2", "two", &with_subnet("10.0.1.0/24", true), &[], &[])
        .unwrap();
    catalog
        .add("3", "three", &CreateOptions::default(), &[], &[])
        .unwrap();
    let subnets = |id: &str| {
        let subnets = catalog.0[id].subnets.iter();
        let subnets = subnets.map(|s| format!("{} {} {}", s.subnet, s.gateway.unwrap(), s.vni));
        subnets.collect::<Vec<_>>()
    };
    assert_eq!(subnets("1"), ["10.0.0.0/24 10.0.0.1 4096"]);
    assert_eq!(subnets("2")[0], "10.0.1.0/24 10.0.1.1 4097");
    assert!(subnets("2")[1].ends_with("::1 0"), "{:?}", subnets("2"));
    assert_eq!(subnets("3"), ["10.0.2.0/24 10.0.2.1 4098"]);
    let again = catalog.add("4", "one", &CreateOptions::default(), &[], &[]);
    assert_eq!(
        again.unwrap_err().message,
        "network with name one already exists"
    );
    let overlap = catalog.add("4", "four", &with_subnet("10.0.0.0/16", false), &[], &[]);
    assert_eq!(
        overlap.unwrap_err().message,
        "Pool overlaps with other one on this address space"
    );
    let encrypted = CreateOptions {
        options: Some([("encrypted".into(), String::new())].into()),
        ..CreateOptions::default()
    };
    let refused = catalog.add("4", "four", &encrypted, &[], &[]).unwrap_err();
    assert!(refused.message.contains("cannot be encrypted"), "{refused}");
    assert_eq!(catalog.0.len(), 3);
}

#[test]
fn stores_do_not_share_an_ipv6_prefix() {
    let options = CreateOptions {
        enable_ipv6: Some(true),
        ..CreateOptions::default()
    };
    let [one, other] = ["1", "2"].map(|id| {
        let mut catalog = Catalog::default();
        catalog.add(id, "first", &options, &[], &[]).unwrap();
        catalog.0[id].subnets[1].subnet
    });
    assert_ne!(one, other);
}

#[tokio::test]
async fn list_of_networks_keeps_the_fields_of_newer_hosts_and_refuses_their_formats() {
    let store = Memory::default();
    let mut newer = serde_json::to_value(network("10.9.0.0/24")).unwrap();
    newer["subnets"][0]["policy"] = "deny".into();
    let put = async |network: &serde_json::Value| {
        let list = serde_json::json!({"net": network}).to_string();
        let put = store.put("networks/all", list.as_bytes(), Expected::Anything, None);
        put.await.unwrap();
    };
    let add = |id| {
        Catalog::update(&store, move |list| {
            list.add(id, id, &CreateOptions::default(), &[], &[])
        })
    };
    put(&newer).await;
    add("second").await.unwrap();
    let list = store.get("networks/all").await.unwrap().unwrap().value;
    let json: serde_json::Value = serde_json::from_slice(&list).unwrap();
    assert_eq!(json["net"]["subnets"][0]["policy"], "deny");
    // As release 16a60e5 reads it.
    let networks: BTreeMap<String, SharedNetwork> = serde_json::from_slice(&list).unwrap();
    assert_eq!(networks.len(), 2);

    newer["pontoon_format"] = 2.into();
    put(&newer).await;
    let error = add("third").await.unwrap_err();
    assert!(error.message.contains("format 2"), "{error}");
}

#[test]
fn lost_networks_come_back_unless_a_newer_one_is_in_their_place() {
    let catalog = |names: &[&str]| {
        let mut catalog = Catalog::default();
        for name in names {
            catalog
                .add(name, name, &CreateOptions::default(), &[], &[])
                .unwrap();
        }
        catalog
    };
    let mut wiped = catalog(&["newer"]);
    wiped.restore(&catalog(&["same-vni", "lost"]));
    assert_eq!(wiped.0.keys().collect::<Vec<_>>(), ["lost", "newer"]);
}
