//! Interfaces of a container that belong to none of its networks.

use super::*;
use crate::AttachRequest;

fn request(to: &str, address: &str) -> AttachRequest {
    AttachRequest {
        to: to.into(),
        address: address.into(),
        ..AttachRequest::default()
    }
}

#[tokio::test]
async fn rows_depend_on_the_host_s_link_and_outlive_the_daemon() {
    let world = World::new().await;
    let c = &world.controller;
    let id = world.run("a", &["bridge"]).await.unwrap();
    let mut interfaces = Vec::new();
    for (to, address, gateway, name) in [
        ("br-lan", "10.7.0.2/24", "", "eth1"),
        ("eth0", "10.8.0.2/24", "10.8.0.1", "eth2"),
        ("eth0.50", "fd00::2/64", "", "eth3"),
        ("br-new", "10.9.0.2/24", "", "eth4"),
    ] {
        let request = AttachRequest {
            gateway: gateway.into(),
            ..request(to, address)
        };
        let planned = c
            .plan_interface(&id, request, &interfaces, 1)
            .await
            .unwrap();
        assert_eq!((&*planned.name, planned.to.name()), (name, to));
        interfaces.push(planned);
        c.set_interfaces(&id, interfaces.clone()).await.unwrap();
    }
    let check = |kernel: &FakeKernel| {
        for part in [
            r#"name: "br-lan", kind: Bridge"#,
            r#"name: "br-new", kind: Bridge"#,
            r#"name: "eth0.50", kind: Vlan { parent: "eth0", id: 50 }"#,
            r#"name: "eth3", kind: Macvlan { parent: Parent { ns: Host, name: "eth0.50" }"#,
            r#"via: Some(10.8.0.1), link: "eth2""#,
        ] {
            let rows = kernel.rows("interface/");
            assert!(
                rows.iter().any(|row| row.contains(part)),
                "{part}: {rows:#?}"
            );
        }
        let routes = kernel.rows("").into_iter();
        let routes = routes.filter(|row| row.contains("dst: 0.0.0.0/0"));
        assert_eq!(
            routes.count(),
            1,
            "only the attached interface has a default route"
        );
    };
    check(&world.kernel);
    // A later network takes a free name.
    c.create("late", with_subnet("10.1.0.0/24")).await.unwrap();
    c.connect(&id, to("late")).await.unwrap();
    let sandbox = c.0.state().sandbox(&id).unwrap().clone();
    assert_eq!(sandbox.endpoints[1].ifname, "eth5");

    let world = world.restart(std::slice::from_ref(&id)).await;
    check(&world.kernel);
    world
        .controller
        .set_interfaces(&id, Vec::new())
        .await
        .unwrap();
    assert!(world.kernel.rows("interface/").is_empty());
}

#[tokio::test]
async fn wrong_requests_are_refused() {
    let world = World::new().await;
    let c = &world.controller;
    let id = world.run("a", &["bridge"]).await.unwrap();
    let host_name = AttachRequest {
        name: "eth0".into(),
        ..request("br1", "10.7.0.2/24")
    };
    let multicast = AttachRequest {
        mac: "01:00:00:00:00:01".into(),
        ..request("br1", "10.7.0.2/24")
    };
    let first = c.plan_interface(&id, request("br1", "10.7.0.3/24"), &[], 1);
    let first = vec![first.await.unwrap()];
    c.set_interfaces(&id, first).await.unwrap();
    for (request, kind) in [
        (request("br1", "10.7.0.3/24"), ErrorKind::Conflict),
        (host_name, ErrorKind::Conflict),
        (multicast, ErrorKind::InvalidParameter),
        (request("eth9", "10.7.0.2/24"), ErrorKind::NotFound),
        (request("eth9.50", "10.7.0.2/24"), ErrorKind::NotFound),
        (request("lo", "10.7.0.2/24"), ErrorKind::InvalidParameter),
        (request("br1", "127.0.0.1/8"), ErrorKind::InvalidParameter),
        (request("br1", "10.7.0.2"), ErrorKind::InvalidParameter),
    ] {
        let text = format!("{request:?}");
        let refused = c.plan_interface(&id, request, &[], 1).await.unwrap_err();
        assert_eq!(refused.kind, kind, "{text}: {refused}");
    }
}
