//! The daemon starts on a disk that takes no writes.

use super::disk::{Disk, Fault, NOT_DOCKER, assert_clean};
use crate::common::etcd::Etcd;
use crate::common::mesh::{PASSWORD, mesh_flags};
use crate::common::{TestLab, skip_on_docker, start_daemon, swarm_init};

const WORKS: &str = "test $(docker info 2>&1 | grep -c 'is waiting') = 0
    docker network create -d overlay --attachable n$$
    docker run --rm --network n$$ busybox true";

/// Restarts h1's daemon under each fault. Everything must work without another restart.
fn check(lab: &TestLab, flags: &[&str], is_manager: bool, faults: &[Fault]) {
    let [h1] = lab.hosts();
    let disk = Disk::new(&h1);
    start_daemon(&h1, flags);
    h1.import_busybox().unwrap();
    if is_manager {
        swarm_init(&h1);
    }
    let id = disk.ok("docker run -d --restart always busybox sleep 1d");
    for &fault in faults {
        let pid = disk.ok(&format!(
            "docker create --name spare busybox true >/dev/null
            docker inspect -f {{{{.State.Pid}}}} {id}"
        ));
        h1.stop_daemon().unwrap();
        disk.ok(&format!("kill -9 {pid}"));
        disk.begin(fault);
        if fault == Fault::ReadOnly {
            assert!(h1.start_daemon().is_err());
            // The stand-in writes to the same log.
            disk.ok(
                "grep '^pontoon: ' $D/../daemon.log | tail -1 | grep -E 'Read-only|not permitted'",
            );
            disk.end(fault);
            h1.start_daemon().unwrap();
        } else {
            h1.start_daemon().unwrap();
            // Users can make room.
            disk.ok("docker rm spare");
            disk.end(fault);
        }
        disk.eventually(
            &format!("{fault:?}"),
            &format!("docker exec {id} touch /file; {WORKS}"),
        );
    }
}

#[lab::test(full)]
fn manager_starts() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    check(
        &lab,
        &[],
        true,
        &[Fault::NoSpace, Fault::NoInodes, Fault::ReadOnly],
    );
    assert_clean(lab);
}

#[lab::test(full)]
fn mesh_host_starts() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let [mesh, password] = mesh_flags(&h1, &h1, PASSWORD);
    check(&lab, &[&mesh, &password], false, &[Fault::NoSpace]);
    assert_clean(lab);
}

#[lab::test(full)]
fn manager_with_an_external_store_and_a_leased_subnet_starts() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let etcd = Etcd::start(&lab.outside());
    etcd.ctl(r#"put /lease/config '{"Network":"10.5.0.0/16","Backend":{"Type":"host-gw"}}'"#);
    let store = format!("--swarm-store=etcd://{}:2379/swarm", etcd.host.addr);
    let lease = format!("--subnet-lease=etcd://{}:2379/lease", etcd.host.addr);
    check(&lab, &[&store, &lease], true, &[Fault::NoInodes]);
    drop(etcd);
    assert_clean(lab.without_audit("the managers' store has stopped"));
}

#[lab::test(full)]
fn manager_that_is_unlocked_on_a_read_only_disk_starts_later() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let disk = Disk::new(&h1);
    start_daemon(&h1, &[]);
    disk.ok(&format!(
        "docker swarm init --autolock --advertise-addr {}",
        h1.addr
    ));
    let key = disk.ok("docker swarm unlock-key -q");
    h1.restart_daemon().unwrap();
    disk.begin(Fault::ReadOnly);
    disk.ok(&format!("! echo {key} | docker swarm unlock"));
    disk.end(Fault::ReadOnly);
    disk.eventually("the manager", "docker node ls");
    assert_clean(lab);
}
