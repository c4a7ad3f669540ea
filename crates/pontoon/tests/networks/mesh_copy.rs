//! A host of a mesh that was copied with its data, such as a cloned virtual machine, or that comes back after its removal.

use lab::Host;

use crate::common::container::{address, can_ping, run};
use crate::common::mesh::{host_states, join_mesh, mesh, start_mesh};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn copy_of_a_host_joins_as_a_new_one() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let hosts: [Host; 3] = lab.hosts();
    let [h1, h2, h3] = &hosts;
    start_mesh(&hosts[..2]);
    h1.ok("docker network create -d overlay my-net");
    run(h1, "c1", "--network my-net");
    wait_until(15, "h2 knows the network", || {
        h2.sh("docker network inspect my-net").status == 0
    });
    run(h2, "c2", "--network my-net --restart always");
    h2.power_off().unwrap();
    let [data, copy] = [h2, h3].map(|host| host.dir().join("data").display().to_string());
    h3.ok(&format!("cp -a {data} {copy}"));
    h2.start_daemon().unwrap();
    join_mesh(h3, h1, "correct horse");
    wait_until(10, "the copy is noticed", || {
        let log = std::fs::read_to_string(h3.log()).unwrap();
        log.contains("it is a copy of another host")
    });
    // Its container may have started with the other one's address, and gets one of its own.
    eventually_eq(10, "running".into(), || {
        h3.ok("docker inspect -f '{{.State.Status}}' c2")
    });
    h3.ok("docker restart -t 0 c2");
    eventually_eq(10, "h1:direct h2:direct h3:own".into(), || host_states(h3));
    let addresses = [h2, h3].map(|host| address(host, "c2", "my-net"));
    assert_ne!(addresses[0], addresses[1]);
    for there in addresses {
        wait_until(15, &format!("c1 reaches {there}"), || {
            can_ping(h1, "c1", &there)
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn restart_policy_brings_no_container_of_a_removed_host_back() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = mesh(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay my-net");
    run(&h1, "app", "--network my-net");
    run(&h2, "db", "--network my-net --restart always");
    wait_until(15, "app reaches db", || can_ping(&h1, "app", "db"));
    h2.power_off().unwrap();
    wait_until(60, "h2 is removed", || {
        h1.sh(&format!("{} mesh rm h2", binary().display())).status == 0
    });
    // It learns of its removal at the first boot, and knows of it at the second.
    for _ in 0..2 {
        h2.start_daemon().unwrap();
        wait_until(15, "h2 says what it waits for", || {
            h2.ok("docker info 2>&1").contains("bring them back: db")
        });
        let refused = h2.sh("docker run --rm --network my-net busybox true");
        assert!(refused.stderr.contains("has been removed"), "{refused:?}");
        assert_eq!(host_states(&h1), "h1:own");
        assert!(!can_ping(&h1, "app", "db"));
        h2.power_off().unwrap();
    }
    h2.start_daemon().unwrap();
    h2.ok("docker stop -t 0 db");
    eventually_eq(30, "h1:own h2:direct".into(), || host_states(&h1));
    h2.ok("docker start db");
    wait_until(15, "app reaches db again", || can_ping(&h1, "app", "db"));
    lab.assert_clean();
}
