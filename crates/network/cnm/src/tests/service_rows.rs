//! A change of one service only updates that service's rows.

use std::time::Duration;

use peers::{LocalEndpoints, NameRecord, News, PeerExchange, ServiceBinding, ServicePort};

use super::*;
use crate::desired::ChangedServices;
use crate::{SharedNetwork, Subnet};

fn network(ingress: bool) -> SharedNetwork {
    SharedNetwork {
        id: "o".into(),
        name: "net-o".into(),
        driver: "overlay".into(),
        ingress,
        subnets: vec![Subnet {
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: Some([10, 0, 0, 1].into()),
            vni: 4097,
        }],
        vxlan_port: 4789,
        ..SharedNetwork::default()
    }
}

fn service(n: u8) -> ServiceBinding {
    ServiceBinding {
        id: format!("s{n}"),
        name: format!("web{n}"),
        virtual_ip: format!("10.0.{n}.1"),
        ingress_ports: vec![ServicePort {
            protocol: "tcp".into(),
            target: 80,
            published: 30000 + 2 * u16::from(n),
            // So that the test reserves no port of this machine.
            bind: Some("198.51.100.0/24".parse().unwrap()),
            ..ServicePort::default()
        }],
        ..ServiceBinding::default()
    }
}

/// Owner of rows that ports with one task share. They are kept when no port uses them.
const ONE: &str = "mesh/o/any-1";

async fn set(c: &Controller, n: u8, task: u8, there: bool) {
    let record = NameRecord {
        name: format!("web{n}.{task}"),
        address: Some([10, 0, n, task].into()),
        direct: true,
        service: service(n).into(),
        ..NameRecord::default()
    };
    let endpoint = format!("e{n}.{task}");
    c.set_names("o", &endpoint, there.then_some(record)).await;
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

/// Returns and resets the owners that were changed in the kernel, and the number of questions to drivers.
fn cost(world: &World) -> (Vec<String>, usize) {
    let sent = std::mem::take(&mut *world.kernel.sent.lock());
    (sent, ASKED.take())
}

#[tokio::test]
async fn a_change_only_updates_the_rows_of_its_service() {
    for ingress in [true, false] {
        let world = World::new().await;
        let c = &world.controller;
        if ingress {
            let own = "10.0.0.2/16".parse().unwrap();
            c.set_ingress(Some((network(true), vec![own])))
                .await
                .unwrap();
        } else {
            c.add_shared_network(network(false)).await.unwrap();
        }
        // A local task, which changes on other hosts do not affect.
        let a = world.run("a", &[]).await.unwrap();
        let request = ConnectRequest {
            preallocated: true,
            service: Some(service(100)),
            ..to_at("o", "10.0.100.9")
        };
        c.connect(&a, request).await.unwrap();
        for n in 1..=50 {
            for task in [7, 8] {
                set(c, n, task, true).await;
            }
        }
        let owner = |n: u8| match ingress {
            true => format!("mesh/o/service/s{n}"),
            false => format!("service/o/10.0.{n}.1"),
        };
        cost(&world);
        set(c, 30, 9, true).await;
        let (mut sent, asked) = cost(&world);
        // Rows that all ports with three tasks share.
        sent.retain(|owner| owner != "mesh/o/any-3");
        assert_eq!((sent, asked), (vec![owner(30)], 1), "one more");
        set(c, 30, 9, true).await;
        assert_eq!(cost(&world), (vec![], 0), "no news");
        set(c, 31, 7, false).await;
        let (mut sent, asked) = cost(&world);
        sent.retain(|owner| owner != ONE);
        assert_eq!((sent, asked), (vec![owner(31)], 1), "one less");
        set(c, 31, 8, false).await;
        let (sent, _) = cost(&world);
        assert_eq!(sent, [owner(31)], "none any more");
        set(c, 31, 8, true).await;
        assert_eq!(cost(&world).0, [owner(31)], "one again");
        // Refused rows are applied with the next change, even if that is about another service.
        world.kernel.fail_in.store(1, Ordering::SeqCst);
        set(c, 32, 9, true).await;
        cost(&world);
        set(c, 33, 9, true).await;
        assert_eq!(cost(&world), (vec![owner(32), owner(33)], 2));
        // Working out all rows again gives the same ones.
        let before = world.kernel.owners.lock().clone();
        let state = || c.0.state();
        state().networks.services_mut("o").unwrap().mark_all();
        let again = ChangedServices::find(&mut state(), &["o".into()]).take_rows();
        let unused = |(owner, rows): &OwnerRows| owner == ONE && rows.is_empty();
        assert!(again.iter().all(unused), "{again:?}");
        let world = world.restart(std::slice::from_ref(&a)).await;
        let after = world.kernel.owners.lock().clone();
        let same = |owner: &str| !owner.contains("sandbox") && owner != ONE;
        for (owner, rows) in before.iter().filter(|(owner, _)| same(owner)) {
            assert_eq!(after.get(owner), Some(rows), "{owner}");
        }
    }
}

struct FakeExchange(tokio::sync::Mutex<mpsc::UnboundedReceiver<News>>);

#[async_trait]
impl PeerExchange for FakeExchange {
    async fn announce(&self, _: &LocalEndpoints) {}

    async fn next(&self) -> Option<News> {
        self.0.lock().await.recv().await
    }

    fn confirm(&self, _: &[(String, String)]) {}
}

/// Announces a service's tasks, with a pause after each piece. Returns how often its rows have changed.
async fn changes_for(pieces: &[u16], pause_ms: u64, kernel_ms: u64) -> usize {
    let world = World::new().await;
    let c = &world.controller;
    c.add_shared_network(network(false)).await.unwrap();
    let a = world.run("a", &[]).await.unwrap();
    let request = ConnectRequest {
        preallocated: true,
        ..to_at("o", "10.0.100.9")
    };
    c.connect(&a, request).await.unwrap();
    tokio::time::pause();
    *world.kernel.latencies.lock() = [kernel_ms].into();
    let (sender, news) = mpsc::unbounded_channel();
    let announce = |n: u16| {
        let address = IpAddr::from([10, 0, 128 + (n >> 8) as u8, n as u8]);
        let record = NameRecord {
            address: Some(address),
            direct: true,
            service: service(1).into(),
            ..NameRecord::default()
        };
        let peer = RemoteEndpoint::container(
            [address.into()],
            netstate::Mac([2; 6]),
            [192, 0, 2, 7].into(),
        );
        sender
            .send(News::RemoteEndpoint {
                network: "o".into(),
                endpoint: n.to_string(),
                peer: Some(peer),
            })
            .unwrap();
        sender
            .send(News::Names {
                network: "o".into(),
                endpoint: n.to_string(),
                record: Some(record.into()),
            })
            .unwrap();
    };
    let flood = async {
        let mut first = 0;
        for piece in pieces {
            (first..first + piece).for_each(announce);
            first += piece;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        tokio::time::sleep(Duration::from_secs(8)).await;
    };
    let exchange = FakeExchange(news.into());
    tokio::select! {
        () = c.exchange_peers(&exchange) => {}
        () = flood => {}
    }
    let (sent, _) = cost(&world);
    let changes = sent.iter().filter(|owner| *owner == "service/o/10.0.1.1");
    tokio::time::resume();
    changes.count()
}

#[tokio::test]
async fn services_wait_for_the_end_of_a_flood_but_not_of_steady_changes() {
    assert_eq!(changes_for(&[1, 1024], 100, 500).await, 1, "a slow kernel");
    let in_pieces = changes_for(&[100; 20], 20, 0).await;
    assert!((1..10).contains(&in_pieces), "{in_pieces}");
    assert_eq!(changes_for(&[10; 20], 20, 0).await, 20, "steady changes");
}

#[tokio::test]
async fn connections_are_reset_when_both_the_peer_and_the_names_are_gone() {
    let world = World::new().await;
    let c = &world.controller;
    let own = "10.0.0.2/16".parse().unwrap();
    c.set_ingress(Some((network(true), vec![own])))
        .await
        .unwrap();
    let address = IpAddr::from([10, 0, 1, 7]);
    let peer = RemoteEndpoint::container(
        [address.into()],
        netstate::Mac([2; 6]),
        [192, 0, 2, 7].into(),
    );
    let no_peer = || News::RemoteEndpoint {
        network: "o".into(),
        endpoint: "e1.7".into(),
        peer: None,
    };
    let no_names = || News::Names {
        network: "o".into(),
        endpoint: "e1.7".into(),
        record: None,
    };
    let resets_after = async |batch: Vec<News>| {
        let (sender, news) = mpsc::unbounded_channel();
        batch
            .into_iter()
            .for_each(move |one| sender.send(one).unwrap());
        c.exchange_peers(&FakeExchange(news.into())).await;
        std::mem::take(&mut *world.kernel.forgotten.lock())
    };
    for (first, second) in [
        (vec![no_peer()], vec![no_names()]),
        (vec![no_names()], vec![no_peer()]),
        (vec![], vec![no_peer(), no_names()]),
    ] {
        c.set_peer("o", "e1.7", Some(peer.clone())).await;
        set(c, 1, 7, true).await;
        assert_eq!(resets_after(first).await, []);
        assert_eq!(
            resets_after(second).await,
            [netstate::ConntrackFilter::Address(address)]
        );
    }
}

#[tokio::test]
async fn news_wait_until_the_stored_sandboxes_are_restored() {
    let world = World::new().await;
    let ingress = (network(true), vec!["10.0.0.2/16".parse().unwrap()]);
    world.controller.set_ingress(Some(ingress)).await.unwrap();
    let config = world.controller.0.config.clone();
    let dir = world.kill().await;
    let (controller, _) = super::start(&dir, Default::default(), config).await;
    let address = IpAddr::from([10, 0, 1, 7]);
    let peer = RemoteEndpoint::container(
        [address.into()],
        netstate::Mac([2; 6]),
        [192, 0, 2, 7].into(),
    );
    let (sender, news) = mpsc::unbounded_channel();
    sender
        .send(News::RemoteEndpoint {
            network: "o".into(),
            endpoint: "e".into(),
            peer: Some(peer),
        })
        .unwrap();
    drop(sender);
    let has_peer = || controller.0.state().peer_at("o", address).is_some();
    let restore = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(!has_peer());
        controller.restore(&[]).await.unwrap();
    };
    let exchange = FakeExchange(news.into());
    tokio::join!(controller.exchange_peers(&exchange), restore);
    assert!(has_peer());
}
