//! Power cuts that lose everything which was not synced, each right after a command has succeeded.

use lab::Host;

use crate::common::container::{can_ping, run};
use crate::common::mesh::{host_states, start_mesh};
use crate::common::swarm::{network_names, node_id, node_states, swarm_init, swarm_join};
use crate::common::{Shell as _, TestLab, eventually_eq, start_pontoon, wait_until};

fn hosts_with_disks() -> (TestLab, [Host; 2]) {
    let lab = TestLab::without_daemons(&[2]);
    let hosts = lab.hosts();
    for host in &hosts {
        host.add_disk().unwrap();
    }
    (lab, hosts)
}

fn reboot(host: &Host) {
    host.power_off().unwrap();
    host.start_daemon().unwrap();
}

fn assert_containers_reach_each_other(h1: &Host, h2: &Host) {
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
    wait_until(20, "c1 reaches c2", || can_ping(h1, "c1", "c2"));
}

#[lab::test(full)]
fn manager_and_worker_stay_in_their_swarm() {
    let (lab, [h1, h2]) = hosts_with_disks();
    for host in [&h1, &h2] {
        start_pontoon(host, &[]);
        host.import_busybox().unwrap();
    }
    swarm_init(&h1);
    let manager = node_id(&h1);
    let unsynced = h1.dir().join("data/unsynced");
    std::fs::write(&unsynced, "lost").unwrap();
    reboot(&h1);
    assert_eq!(std::fs::read(&unsynced).unwrap_or_default(), b"");
    assert_eq!(node_id(&h1), manager);

    swarm_join(&h2, &h1);
    let worker = node_id(&h2);
    // Each start writes the membership again.
    for _ in 0..2 {
        reboot(&h2);
        assert_eq!(node_id(&h2), worker);
    }
    h1.ok(
        "docker network create -d overlay --attachable app && echo x | docker secret create key -",
    );
    reboot(&h1);
    assert_eq!(h1.ok("docker secret ls --format '{{.Name}}'"), "key");
    eventually_eq(30, "Ready Ready".to_owned(), || node_states(&h1));
    assert_containers_reach_each_other(&h1, &h2);

    h2.ok("docker rm -f c2 && docker swarm leave");
    reboot(&h2);
    let state = h2.ok("docker info -f '{{.Swarm.LocalNodeState}} {{.Swarm.Error}}'");
    assert_eq!(state, "inactive");
    lab.assert_clean();
}

#[lab::test(full)]
fn mesh_hosts_keep_their_ids_and_networks() {
    let (lab, hosts) = hosts_with_disks();
    start_mesh(&hosts);
    let [h1, h2] = &hosts;
    eventually_eq(20, "h1:own h2:direct".to_owned(), || host_states(h1));
    let network = h1.ok("docker network create -d overlay app");
    for host in &hosts {
        host.power_off().unwrap();
    }
    h1.start_daemon().unwrap();
    assert_eq!(h1.ok("docker network inspect -f '{{.Id}}' app"), network);
    h2.start_daemon().unwrap();
    // A host that had lost its id would be listed twice.
    eventually_eq(20, "h1:direct h2:own".to_owned(), || host_states(h2));
    wait_until(20, "h2 knows the network", || {
        network_names(h2).contains("app")
    });
    assert_containers_reach_each_other(h1, h2);
    lab.assert_clean();
}

#[lab::test(full)]
fn engine_keeps_its_id_and_each_new_object() {
    let (lab, [host, _]) = hosts_with_disks();
    start_pontoon(&host, &[]);
    let id = "docker info -f '{{.ID}}'";
    let tar = host.dir().join("busybox.tar");
    std::fs::write(&tar, lab::busybox_tar().unwrap()).unwrap();
    for (change, show) in [
        ("true", id),
        (
            "docker volume create --label a=b -o type=tmpfs -o device=tmpfs data",
            "docker volume inspect -f '{{.Labels}} {{.Options}}' data",
        ),
        (
            &format!("docker import {} busybox", tar.display()),
            "docker save busybox | tar -t",
        ),
        (
            "docker network create net",
            "docker network inspect -f '{{.Id}} {{.IPAM}}' net",
        ),
        (
            "docker create --name c1 --network net busybox ls /etc",
            "docker inspect -f '{{.Id}}' c1",
        ),
        ("docker start -a c1", "docker inspect -f '{{.Id}}' c1"),
    ] {
        host.ok(change);
        let before = host.ok(show);
        reboot(&host);
        assert_eq!(host.ok(show), before, "{change}");
    }
    assert!(host.ok("docker start -a c1").contains("passwd"));
    lab.assert_clean();
}
