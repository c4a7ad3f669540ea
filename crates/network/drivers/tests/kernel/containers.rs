//! Containers that fail to connect, and many that connect at once.

use std::time::Instant;

use crate::common::{Node, host_state, isolated, run, to, with_subnet};

#[lab::test(quick)]
fn failed_changes_leave_nothing_on_the_host() {
    isolated(async || {
        let node = Node::local().await;
        let c = &node.controller;
        c.create("n", with_subnet("10.1.0.0/24")).await.unwrap();
        let a = node.run("a", &[], &["8080:80/tcp"]).await;
        let before = host_state();
        // The kernel refuses this address, and the controller does not check it.
        let mut request = to("n");
        request.settings.mac_address = "00:00:00:00:00:00".into();
        let error = c.connect(&a, request).await.unwrap_err();
        assert_eq!(host_state(), before, "{error}");
        let mut spec = node.spec("b", &[]);
        spec.sysctls = [("net.ipv4.nonsense".to_string(), "1".to_string())].into();
        let error = c.sandbox_create(spec).await.unwrap_err();
        assert_eq!(host_state(), before, "{error}");
        assert!(c.endpoints(&a).is_empty());
        assert!(c.ports(&a).is_empty());
        // The address and the port can be used again.
        c.connect(&a, to("n")).await.unwrap();
        assert_eq!(node.ip(&a, "n"), "10.1.0.2");
        assert_eq!(c.ports(&a).names().count(), 1);
    });
}

#[lab::test(quick)]
fn two_hundred_containers_connect_concurrently() {
    isolated(async || {
        let node = Node::local().await;
        node.controller
            .create("n", with_subnet("10.1.0.0/16"))
            .await
            .unwrap();
        for name in ["one", "two", "three"] {
            let start = Instant::now();
            node.controller
                .sandbox_create(node.spec(name, &[]))
                .await
                .unwrap();
            let made = start.elapsed();
            let id = node.spec(name, &[]).container_id;
            node.controller.connect(&id, to("n")).await.unwrap();
            println!("sandbox {made:?}, connected after {:?}", start.elapsed());
        }
        let start = Instant::now();
        let mut joins = tokio::task::JoinSet::new();
        for i in 0..200 {
            let (c, spec) = (node.controller.clone(), node.spec(&format!("c{i}x"), &[]));
            joins.spawn(async move {
                let id = spec.container_id.clone();
                c.sandbox_create(spec).await.unwrap();
                c.connect(&id, to("n")).await.unwrap();
            });
        }
        while let Some(joined) = joins.join_next().await {
            joined.unwrap();
        }
        println!("200 containers: {:?}", start.elapsed());
        let containers = node
            .controller
            .inspect("n", false, "")
            .await
            .unwrap()
            .containers;
        assert_eq!(containers.unwrap().len(), 203);
        assert_eq!(run("ip -o link show master $(ip -o link | grep -o br-[0-9a-f]*: | tr -d : | head -1) | wc -l").trim(), "203");
    });
}

#[lab::test(full)]
fn other_namespaces_of_the_machine_do_not_show_in_a_commands_output() {
    // The first namespaces stand for a machine on which another program is adding a named one.
    isolated(async || {
        run("mount -t tmpfs tmpfs /run && mkdir /run/netns && touch /run/netns/foreign");
    });
    isolated(async || {
        run("touch /mnt/peer && unshare --net=/mnt/peer true");
        run("ip link add name near type veth peer name far netns /mnt/peer");
        assert_eq!(run("ip -o link show near | wc -l").trim(), "1");
    });
}
