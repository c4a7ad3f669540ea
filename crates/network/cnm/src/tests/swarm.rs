//! Shared networks: overlays, peers, names, services, attachments, restarts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use engine_types::network::{ConfigReference, EndpointIPAMConfig, Inspect, PeerInfo};
use engine_types::{ErrorKind, Filters};
use netstate::Mac;
use peers::{Balance, NameRecord, Prefer, ServiceBinding};

use super::*;
use crate::{ControlPlane, SharedNetwork, Subnet};

struct Managers;

pub fn overlay(id: &str, internal: bool) -> SharedNetwork {
    SharedNetwork {
        id: id.into(),
        name: format!("net-{id}"),
        driver: "overlay".into(),
        internal,
        attachable: true,
        subnets: vec![Subnet {
            subnet: "10.0.9.0/24".parse().unwrap(),
            gateway: Some([10, 0, 9, 1].into()),
            vni: 4097,
        }],
        vxlan_port: 4789,
        ..SharedNetwork::default()
    }
}

/// A network that each node creates itself.
pub fn own(id: &str, driver: &str, config_from: &str) -> SharedNetwork {
    SharedNetwork {
        driver: driver.into(),
        subnets: Vec::new(),
        config_from: config_from.into(),
        ..overlay(id, false)
    }
}

#[async_trait]
impl ControlPlane for Managers {
    async fn list(&self) -> Result<Vec<Inspect>> {
        let network = |(id, name): (&str, &str)| Inspect {
            id: id.into(),
            name: name.into(),
            scope: "swarm".into(),
            options: Some([(ipam::vxlan::IDS_OPTION.to_owned(), "4097".to_owned())].into()),
            ..Inspect::default()
        };
        let known = [
            ("unused", "unused"),
            ("att", "net-att"),
            ("wire", "net-wire"),
        ];
        Ok(known.map(network).into())
    }
    async fn create(&self, name: &str, _: CreateOptions) -> Result<String> {
        Ok(format!("id-of-{name}"))
    }
    async fn remove(&self, id: &str) -> Result<()> {
        Err(Error::forbidden(format!("asked to remove {id}")))
    }
    async fn attach(
        &self,
        network: &str,
        _: &str,
        _: Vec<String>,
    ) -> Result<(SharedNetwork, Vec<ipnet::IpNet>)> {
        match network {
            "net-att" => Ok((overlay("att", false), vec!["10.0.9.20/24".parse().unwrap()])),
            "net-wire" => Ok((own("wire", "macvlan", "conf"), Vec::new())),
            _ => Err(Error::not_found(format!("network {network} not found"))),
        }
    }
    async fn detach(&self, _: &str, _: &str) -> Result<()> {
        Ok(())
    }
    async fn peers(&self, _: &str) -> Vec<PeerInfo> {
        vec![PeerInfo {
            name: "node".into(),
            ip: "192.0.2.1".into(),
        }]
    }
    fn is_manager(&self) -> bool {
        true
    }
}

pub fn peer(ip: &str, vtep: &str) -> Option<RemoteEndpoint> {
    let address: ipnet::IpNet = format!("{ip}/24").parse().unwrap();
    let mac = Mac([2, 0x42, 10, 0, 9, 7]);
    Some(RemoteEndpoint::container(
        [address],
        mac,
        vtep.parse().unwrap(),
    ))
}

pub fn task(ip: &str, service: &str) -> ConnectRequest {
    ConnectRequest {
        preallocated: true,
        service: Some(ServiceBinding {
            id: "s".into(),
            name: service.into(),
            aliases: vec!["alias".into()],
            ..ServiceBinding::default()
        }),
        ..to_at("o", ip)
    }
}

/// Release 16a60e5 stored a shared network without its range.
#[tokio::test]
async fn an_overlay_in_use_learns_its_ip_range() {
    let world = World::new().await;
    let c = &world.controller;
    let mut network = overlay("o", false);
    c.add_shared_network(network.clone()).await.unwrap();
    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, task("10.0.9.130", "web")).await.unwrap();
    network.ipam = vec![engine_types::network::IPAMConfig {
        subnet: "10.0.9.0/24".into(),
        ip_range: "10.0.9.128/25".into(),
        ..Default::default()
    }];
    c.add_shared_network(network.clone()).await.unwrap();
    let shown = c.inspect("o", false, "").await.unwrap();
    assert_eq!(shown.ipam.config.unwrap()[0].ip_range, "10.0.9.128/25");
    network.subnets[0].vni += 1;
    let refused = c.add_shared_network(network).await.err().unwrap();
    assert!(refused.message.contains("cannot change"), "{refused}");
}

#[tokio::test]
async fn an_overlay_has_rows_only_while_it_has_endpoints() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_vtep(Some([192, 0, 2, 9].into())).await;
    c.add_shared_network(overlay("o", false)).await.unwrap();
    c.set_peer("o", "e1", peer("10.0.9.7", "192.0.2.1")).await;
    c.set_peer("o", "own", peer("10.0.9.8", "192.0.2.9")).await;
    assert!(
        !world.kernel.has("net-o"),
        "nothing before the first endpoint"
    );

    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, task("10.0.9.3", "web")).await.unwrap();
    assert!(world.kernel.has("network net-o vtep Some(192.0.2.9)"));
    assert_eq!(world.kernel.rows("peer/").len(), 1);
    assert!(world.kernel.has("peer net-o 10.0.9.7 via 192.0.2.1"));
    // The container has a second interface for its default route, which is not shown.
    assert!(world.kernel.has("docker_gwbridge eth1"));
    assert_eq!(c.endpoints(&a).len(), 1);

    // If several peers claim an address, the latest is used, and after it the former one again.
    c.set_peer("o", "e2", peer("10.0.9.7", "192.0.2.2")).await;
    assert!(world.kernel.has("via 192.0.2.2") && !world.kernel.has("via 192.0.2.1"));
    c.set_peer("o", "e2", None).await;
    assert!(world.kernel.has("via 192.0.2.1"));
    // A late record for an address that has moved to this host is ignored.
    c.set_peer("o", "late", peer("10.0.9.3", "192.0.2.2")).await;
    assert!(!world.kernel.has("peer net-o 10.0.9.3"));

    // A peer can have addresses of both families.
    let mut both = peer("10.0.9.30", "192.0.2.3").unwrap();
    both.destinations.push("fd09::30/128".parse().unwrap());
    c.set_peer("o", "both", Some(both)).await;
    assert!(world.kernel.has("peer net-o 10.0.9.30 via 192.0.2.3"));
    assert!(world.kernel.has("peer net-o fd09::30 via 192.0.2.3"));
    c.set_peer("o", "both", peer("10.0.9.30", "192.0.2.3"))
        .await;
    assert!(world.kernel.has("peer net-o 10.0.9.30") && !world.kernel.has("fd09::30"));

    // With another network that has its own gateway, the second interface is removed.
    c.connect(&a, to("bridge")).await.unwrap();
    assert!(!world.kernel.has("docker_gwbridge eth1"));
    c.disconnect(&a, "bridge", false).await.unwrap();
    assert!(world.kernel.has("docker_gwbridge eth1"));

    assert_eq!(
        text(c.forget_shared_network("o").await).0,
        ErrorKind::Forbidden
    );
    assert!(c.sandbox_remove(&a).await.is_empty());
    assert!(!world.kernel.has("net-o"), "{:?}", world.kernel.rows(""));
    c.forget_shared_network("o").await.unwrap();
}

#[tokio::test]
async fn names_of_local_and_remote_tasks_resolve() {
    let world = World::new().await;
    let c = &world.controller;
    c.add_shared_network(overlay("o", true)).await.unwrap();
    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, task("10.0.9.3", "Web")).await.unwrap();
    let record = NameRecord {
        name: "web.2.x".into(),
        task_aliases: vec!["short".into()],
        address: Some([10, 0, 9, 4].into()),
        service: ServiceBinding {
            name: "Web".into(),
            ..ServiceBinding::default()
        }
        .into(),
        ..NameRecord::default()
    };
    c.set_names("o", "e2", Some(record)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    for (name, expected) in [
        ("web", vec!["10.0.9.3", "10.0.9.4"]),
        ("tasks.web", vec!["10.0.9.3", "10.0.9.4"]),
        ("alias", vec!["10.0.9.3"]),
        ("tasks.alias", vec!["10.0.9.3"]),
        ("web.2.x", vec!["10.0.9.4"]),
        ("a", vec!["10.0.9.3"]),
    ] {
        assert_eq!(world.lookup(&a, name), expected, "{name}");
    }
    let view = c.local_endpoints().borrow().clone();
    let local = view.networks["o"].values().next().unwrap();
    assert_eq!(local.address.to_string(), "10.0.9.3/24");
    assert_eq!(local.record.as_ref().unwrap().service.name, "Web");
    c.deactivate(&a).await.unwrap();
    let view = c.local_endpoints().borrow().clone();
    assert_eq!(view.networks["o"].values().next().unwrap().record, None);
}

#[tokio::test]
async fn near_tasks_are_preferred_if_there_are_any() {
    let of = |prefer| {
        let mut request = task("10.0.9.3", "web");
        let service = request.service.as_mut().unwrap();
        service.virtual_ip = "10.0.9.2".into();
        service.balance = Balance {
            sticky: true,
            least_connections: false,
            prefer,
        };
        request
    };
    let remote = |prefer, ip: [u8; 4], zone: &str| NameRecord {
        name: format!("web.{zone}"),
        address: Some(ip.into()),
        direct: true,
        zone: zone.into(),
        service: of(prefer).service.unwrap().into(),
        ..NameRecord::default()
    };
    for (prefer, backends) in [
        (Prefer::Node, "10.0.9.3: true"),
        (Prefer::Zone, "10.0.9.3: true, 10.0.9.4: true"),
        (
            Prefer::Any,
            "10.0.9.3: true, 10.0.9.4: true, 10.0.9.5: true",
        ),
    ] {
        let config = Config {
            labels: vec!["zone=here".into()],
            ..Config::default()
        };
        let world = World::with(config).await;
        let c = &world.controller;
        c.add_shared_network(overlay("o", true)).await.unwrap();
        let a = world.run("a", &[]).await.unwrap();
        c.connect(&a, of(prefer)).await.unwrap();
        let near = remote(prefer, [10, 0, 9, 4], "here");
        c.set_names("o", "e4", Some(near)).await;
        let far = remote(prefer, [10, 0, 9, 5], "there");
        c.set_names("o", "e5", Some(far)).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        let services = world.kernel.rows("service/");
        let expected = format!("service net-o 10.0.9.2 sticky {{{backends}}}");
        assert!(world.kernel.has(&expected), "{prefer:?}: {services:?}");
        // Now no task is near.
        assert!(c.sandbox_remove(&a).await.is_empty());
        let b = world.run("b", &[]).await.unwrap();
        let mut client = of(prefer);
        client.service = None;
        c.connect(&b, client).await.unwrap();
        c.set_names("o", "e4", None).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        let services = world.kernel.rows("service/");
        assert_eq!(services.len(), 1, "{services:?}");
        assert!(world.kernel.has("sticky {10.0.9.5: true}"), "{services:?}");
    }
}

#[tokio::test]
async fn a_services_name_resolves_to_its_own_address() {
    let world = World::new().await;
    let c = &world.controller;
    c.add_shared_network(overlay("o", true)).await.unwrap();
    let served = |ip: &str| {
        let mut request = task(ip, "web");
        request.service.as_mut().unwrap().virtual_ip = "10.0.9.2".into();
        request
    };
    let remote = |direct| NameRecord {
        name: "web.2.x".into(),
        address: Some([10, 0, 9, 4].into()),
        direct,
        service: served("10.0.9.4").service.unwrap().into(),
        ..NameRecord::default()
    };
    let settle = async || {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    };
    let ways = || world.kernel.rows("service/");
    // This host has no endpoint on the network yet.
    c.set_names("o", "e2", Some(remote(false))).await;
    settle().await;
    assert_eq!(ways(), [""; 0]);
    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, served("10.0.9.3")).await.unwrap();
    assert_eq!(ways().len(), 1, "one task is elsewhere");
    c.activate(&a).await.unwrap();
    assert!(
        world
            .kernel
            .has("service net-o 10.0.9.2 {10.0.9.3: true, 10.0.9.4: false}"),
        "{:?}",
        ways()
    );
    for name in ["web", "alias"] {
        assert_eq!(world.lookup(&a, name), ["10.0.9.2"], "{name}");
    }
    assert_eq!(world.lookup(&a, "tasks.web"), ["10.0.9.3", "10.0.9.4"]);
    let view = c.local_endpoints().borrow().clone();
    let local = view.networks["o"].values().next().unwrap();
    assert!(local.record.as_ref().unwrap().direct);

    // A draining task gets no new connections, also after a restart of the daemon.
    c.deactivate(&a).await.unwrap();
    assert!(world.kernel.has("service net-o 10.0.9.2 {10.0.9.4: false}"));
    let before = ways();
    let world = world.restart(std::slice::from_ref(&a)).await;
    assert_eq!(world.kernel.rows("service/"), before);
    let c = &world.controller;
    c.set_names("o", "e2", None).await;
    settle().await;
    assert!(world.kernel.has("service net-o 10.0.9.2 {}"), "it refuses");
    assert_eq!(world.lookup(&a, "web"), [""; 0]);
    c.set_names("o", "e2", Some(remote(true))).await;
    settle().await;
    assert_eq!(world.lookup(&a, "web"), ["10.0.9.2"]);
    assert!(c.sandbox_remove(&a).await.is_empty());
    assert!(!world.kernel.has("net-o"), "{:?}", world.kernel.rows(""));
}

#[tokio::test]
async fn managers_allocate_addresses_of_standalone_containers() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_control_plane(Scope::Swarm, Some(Arc::new(Managers)));
    assert_eq!(
        c.create(
            "new",
            CreateOptions {
                driver: "overlay".into(),
                ..Default::default()
            }
        )
        .await
        .unwrap()
        .id,
        "id-of-new"
    );
    let a = world.run("a", &[]).await.unwrap();
    c.connect(&a, to("net-att")).await.unwrap();
    assert_eq!(world.ip(&a, "net-att"), "10.0.9.20");
    assert_eq!(
        text(c.connect(&a, to("nope")).await),
        (ErrorKind::NotFound, "network nope not found".into())
    );
    assert_eq!(
        text(c.connect(&a, to("net-att")).await).0,
        ErrorKind::Forbidden
    );
    let inspected = c.inspect("net-att", false, "").await.unwrap();
    assert_eq!(inspected.peers.unwrap()[0].name, "node");
    assert_eq!(
        inspected.options.unwrap()["com.docker.network.driver.overlay.vxlanid_list"],
        "4097"
    );
    let names: BTreeSet<_> = c
        .list(&Filters::default())
        .await
        .unwrap()
        .into_iter()
        .map(|n| n.name)
        .collect();
    assert_eq!(
        names,
        [
            "bridge",
            "docker_gwbridge",
            "host",
            "net-att",
            "net-wire",
            "none",
            "unused"
        ]
        .map(String::from)
        .into()
    );
    assert_eq!(text(c.remove("unused").await).1, "asked to remove unused");
    // After a failure, the managers get the address back.
    let b = world.run("b", &[]).await.unwrap();
    world.kernel.fail_in.store(1, Ordering::SeqCst);
    assert!(c.connect(&b, to("net-att")).await.is_err());
    assert!(c.endpoints(&b).is_empty());
}

/// As in Docker, they belong to a service without a name, and a missing address is shown as in Go.
#[tokio::test]
async fn verbose_inspect_includes_standalone_containers() {
    let world = World::new().await;
    let c = &world.controller;
    c.add_shared_network(overlay("o", false)).await.unwrap();
    c.create("local", CreateOptions::default()).await.unwrap();
    let a = world.run("a", &["local"]).await.unwrap();
    let mut standalone = task("10.0.9.3", "");
    standalone.service = None;
    c.connect(&a, standalone).await.unwrap();
    let b = world.run("b", &[]).await.unwrap();
    let mut served = task("10.0.9.4", "web");
    served.service.as_mut().unwrap().virtual_ip = "10.0.9.2".into();
    c.connect(&b, served).await.unwrap();
    for id in [&a, &b] {
        c.activate(id).await.unwrap();
    }
    let services = async |network| c.inspect(network, true, "").await.unwrap().services;
    let shown: Vec<_> = services("net-o")
        .await
        .unwrap()
        .into_iter()
        .map(|(name, info)| {
            let tasks = info.tasks.unwrap();
            (name, info.vip, tasks[0].name.clone(), tasks.len())
        })
        .collect();
    let row = |name: &str, vip: &str, task: &str| (name.into(), vip.into(), task.into(), 1);
    assert_eq!(shown, [row("", "", "a"), row("web", "10.0.9.2", "b")]);
    assert_eq!(services("local").await, None);
}

#[tokio::test]
async fn a_restart_restores_networks_sandboxes_and_peers() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_vtep(Some([192, 0, 2, 9].into())).await;
    c.create("n", with_subnet("10.11.0.0/24")).await.unwrap();
    c.add_shared_network(overlay("o", false)).await.unwrap();
    c.set_peer("o", "e1", peer("10.0.9.7", "192.0.2.1")).await;
    c.set_peer("o", "e2", peer("10.0.9.8", "192.0.2.1")).await;
    let a = world.run("a", &["n"]).await.unwrap();
    let b = world.run("b", &["n"]).await.unwrap();
    c.connect(&a, task("10.0.9.3", "web")).await.unwrap();
    let without_resolver = |world: &World| {
        let owners = world.kernel.owners.lock().clone();
        // The resolver's ports differ after a restart.
        let rows = owners.into_iter().map(|(owner, mut rows)| {
            rows.retain(|r| !matches!(r, Row::NftRule(_)));
            (owner, rows)
        });
        rows.collect::<BTreeMap<_, _>>()
    };
    let before = without_resolver(&world);
    let world = world.restart(&[a.clone(), b.clone()]).await;
    assert_eq!(before, without_resolver(&world));
    assert_eq!(world.lookup(&a, "b"), ["10.11.0.3"]);

    let world = world.restart(std::slice::from_ref(&a)).await;
    assert!(world.controller.sandbox(&b).is_none());
    assert!(world.lookup(&a, "b").is_empty());
    // Peers that gossip no longer knows are removed.
    world
        .controller
        .retain_remote("o", &BTreeSet::from(["e1".into()]))
        .await;
    assert_eq!(world.kernel.rows("peer/").len(), 1);
    let world = world.restart(std::slice::from_ref(&a)).await;
    assert_eq!(world.kernel.rows("peer/").len(), 1);
    let free: IpAddr = [10, 11, 0, 3].into();
    let d = world.run("d", &["n"]).await.unwrap();
    assert_eq!(world.ip(&d, "n"), free.to_string());
}

/// Addresses, names and MAC addresses on a network without IPv4.
#[tokio::test]
async fn overlays_can_have_only_ipv6() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_vtep(Some([192, 0, 2, 9].into())).await;
    let six = SharedNetwork {
        enable_ipv6: true,
        subnets: vec![Subnet {
            subnet: "fd61::/64".parse().unwrap(),
            gateway: "fd61::1".parse().ok(),
            vni: 4097,
        }],
        ..overlay("o", false)
    };
    c.add_shared_network(six).await.unwrap();
    let a = world.run("a", &[]).await.unwrap();
    let mut request = task("", "web");
    request.settings.ipam_config = Some(EndpointIPAMConfig {
        ipv6_address: "fd61::5".into(),
        ..EndpointIPAMConfig::default()
    });
    if let Some(service) = &mut request.service {
        service.virtual_ip_v6 = "fd61::2".into();
    }
    c.connect(&a, request).await.unwrap();
    c.activate(&a).await.unwrap();
    let shown = &c.endpoints(&a)["net-o"];
    assert_eq!(
        (
            shown.ip_address.to_string().as_str(),
            shown.global_ipv6_address.to_string().as_str()
        ),
        ("", "fd61::5")
    );
    assert_eq!(shown.mac_address, "02:42:e0:00:00:05");
    let view = c.local_endpoints().borrow().clone();
    let [told] = &view.networks["o"].values().collect::<Vec<_>>()[..] else {
        panic!("{view:?}");
    };
    assert_eq!(
        (told.address, told.address_v6),
        ("fd61::5/64".parse().unwrap(), None)
    );
    let seen = c.inspect("o", true, "").await.unwrap();
    assert!(seen.enable_ipv6 && !seen.enable_ipv4);
    let service = &seen.services.unwrap()["web"];
    assert_eq!(service.vip, "fd61::2");
    assert_eq!(service.tasks.as_ref().unwrap()[0].endpoint_ip, "fd61::5");
}

#[tokio::test]
async fn nodes_create_shared_networks_of_local_drivers_themselves() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_control_plane(Scope::Swarm, Some(Arc::new(Managers)));
    let refused = c.add_shared_network(own("wire", "macvlan", "conf")).await;
    assert_eq!(
        text(refused),
        (
            ErrorKind::NotFound,
            "configuration network \"conf\" does not exist".into()
        )
    );
    let conf = CreateOptions {
        config_only: true,
        ..with_subnet("10.60.0.0/24")
    };
    c.create("conf", conf).await.unwrap();
    let both = [
        own("wire", "macvlan", "conf"),
        SharedNetwork {
            ipam: with_subnet("10.61.0.0/24").ipam.unwrap().config.unwrap(),
            ..own("here", "bridge", "")
        },
    ];
    for network in &both {
        c.add_shared_network(network.clone()).await.unwrap();
        c.add_shared_network(network.clone()).await.unwrap();
    }
    let a = world.run("a", &["bridge"]).await.unwrap();
    for id in ["wire", "here"] {
        let mut request = task("", "web");
        request.network = id.into();
        request.settings.ipam_config = None;
        c.connect(&a, request).await.unwrap();
    }
    assert_eq!(world.ip(&a, "net-wire"), "10.60.0.2");
    assert_eq!(world.ip(&a, "net-here"), "10.61.0.2");
    // This node also allocates addresses of standalone containers, which may choose them.
    let b = world.run("b", &[]).await.unwrap();
    let taken = text(c.connect(&b, to_at("net-wire", "10.60.0.2")).await);
    assert_eq!(
        taken,
        (ErrorKind::Forbidden, "Address already in use".into())
    );
    c.connect(&b, to_at("net-wire", "10.60.0.9")).await.unwrap();
    assert_eq!(world.ip(&b, "net-wire"), "10.60.0.9");
    assert_eq!(world.lookup(&b, "web"), ["10.60.0.2"]);

    // Names are shared with other hosts, but no tunnel leads there.
    let view = c.local_endpoints().borrow().clone();
    assert_eq!(view.networks.keys().collect::<Vec<_>>(), ["wire"]);
    let local = view.networks["wire"].values().next().unwrap();
    assert!(!local.tunnelled && local.record.is_some());
    let far = NameRecord {
        name: "web.2.x".into(),
        address: Some([10, 60, 0, 130].into()),
        service: task("", "web").service.unwrap().into(),
        ..NameRecord::default()
    };
    c.set_names("wire", "e2", Some(far)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(world.lookup(&b, "web"), ["10.60.0.2", "10.60.0.130"]);

    let shown = c.inspect("net-wire", false, "swarm").await.unwrap();
    assert_eq!(shown.ipam.config.unwrap()[0].subnet, "10.60.0.0/24");
    assert_eq!(shown.config_from.network, "conf");
    let world = world.restart(&[a.clone(), b.clone()]).await;
    let c = &world.controller;
    assert!(c.forget_shared_network("wire").await.is_err());
    assert!(world.kernel.has("network net-wire"));
    for id in [&a, &b] {
        assert!(c.sandbox_remove(id).await.is_empty());
    }
    for id in ["wire", "here", "here"] {
        c.forget_shared_network(id).await.unwrap();
    }
    assert!(!world.kernel.has("net-wire") && !world.kernel.has("net-here"));
    c.remove("conf").await.unwrap();
    c.create("free", with_subnet("10.60.0.0/24")).await.unwrap();
}

#[tokio::test]
async fn invalid_shared_networks_are_refused() {
    let world = World::new().await;
    let c = &world.controller;
    c.set_control_plane(Scope::Swarm, Some(Arc::new(Managers)));
    let of = |driver: &str, from: &str| CreateOptions {
        driver: driver.into(),
        scope: "swarm".into(),
        config_from: Some(ConfigReference {
            network: from.into(),
        }),
        ..CreateOptions::default()
    };
    let set = |mut options: CreateOptions| {
        options.ipam = with_subnet("10.60.0.0/24").ipam;
        options
    };
    let borrowed = "user specified configurations are not supported if the network depends on a configuration network";
    let without = |mut options: CreateOptions, ipv6| {
        (options.enable_ipv4, options.enable_ipv6) = (Some(false), Some(ipv6));
        options
    };
    for (options, kind, expected) in [
        (
            without(of("macvlan", ""), true),
            ErrorKind::InvalidParameter,
            "IPv4 cannot be disabled in a Swarm scoped network",
        ),
        (
            without(of("overlay", ""), false),
            ErrorKind::InvalidParameter,
            "IPv4 cannot be disabled in a Swarm scoped network that has no IPv6",
        ),
        (
            of("macvlan", "conf"),
            ErrorKind::NotFound,
            "configuration network \"conf\" does not exist",
        ),
        (
            set(of("macvlan", "")),
            ErrorKind::InvalidParameter,
            "the nodes of a swarm share the addresses of a macvlan network: give each node its part by a network made there with --config-only, and name that with --config-from",
        ),
    ] {
        assert_eq!(text(c.create("n", options).await), (kind, expected.into()));
    }
    let conf = CreateOptions {
        config_only: true,
        options: Some([("bad".to_string(), "x".to_string())].into()),
        ..CreateOptions::default()
    };
    c.create("bad", conf).await.unwrap();
    let conf = CreateOptions {
        config_only: true,
        ..CreateOptions::default()
    };
    c.create("conf", conf).await.unwrap();
    let refused = text(c.create("n", set(of("bridge", "conf"))).await);
    assert_eq!(refused, (ErrorKind::Forbidden, borrowed.into()));
    let refused = text(c.create("n", of("bridge", "bad")).await);
    assert_eq!(refused.1, "bad option x");
    for options in [
        of("macvlan", "conf"),
        of("macvlan", ""),
        set(of("bridge", "")),
        without(of("overlay", ""), true),
    ] {
        assert_eq!(c.create("n", options).await.unwrap().id, "id-of-n");
    }
}
