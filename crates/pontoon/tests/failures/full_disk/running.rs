//! The disk fails under a running daemon.

use std::os::unix::net::UnixDatagram;

use super::disk::{Disk, Fault, NOT_DOCKER, assert_clean};
use crate::common::background::Background;
use crate::common::mesh::start_mesh;
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, swarm_init,
    swarm_join,
};

/// Something that the daemon writes, with shell commands for the times around the fault.
struct Writer {
    what: &'static str,
    before: &'static str,
    /// Makes the daemon write. It may fail.
    during: &'static str,
    /// Succeeds once the daemon has caught up.
    after: &'static str,
}

const ENGINE: &[Writer] = &[
    Writer {
        what: "a container's record and sandbox",
        before: "docker run -d --name old busybox sleep 1d",
        during: "docker rename old marker-one",
        after: "grep -q marker-one $D/engine.redb; grep -q marker-one $D/network/live.redb",
    },
    Writer {
        what: "a log's rotation and compression",
        before: "docker run -d --name chatty --log-opt max-size=8k --log-opt max-file=3 \
                --log-opt compress=true busybox sleep 1d
            ln -s /proc/$(docker inspect -f {{.State.Pid}} chatty)/fd/1 $D.out
            docker inspect -f {{.Id}} chatty >$D.id
            fallocate -n -l 1m $(docker inspect -f {{.LogPath}} chatty)",
        during: "for i in 1 2 3; do seq 300 >$D.out; sleep 0.2; done",
        // The daemon compresses once a second.
        after: "seq -f after%g 300 >$D.out; sleep 2; cd $D/containers/$(cat $D.id); ls -l
            zgrep -q after *-json.log.2.gz; test $(ls *-json.log* | wc -l) -le 3",
    },
    Writer {
        what: "a forwarder's position",
        before:
            "docker run -d --name sent --log-driver syslog --log-opt syslog-address=unixgram://$D.syslog \
                busybox sleep 1d >$D.sent
            fallocate -n -l 4k $D/containers/$(cat $D.sent)/output.json",
        during: "echo line >/proc/$(docker inspect -f {{.State.Pid}} sent)/fd/1",
        after: "test -s $D/containers/$(cat $D.sent)/log-position",
    },
    Writer {
        what: "a restart policy",
        before: "docker run -d --name always --restart always busybox sleep 1d",
        during: "kill -9 $(docker inspect -f {{.State.Pid}} always)",
        after: "docker exec always touch /file",
    },
    Writer {
        what: "the removal of a container with --rm",
        before: "docker run -d --name once --rm busybox sleep 1d",
        during: "docker kill once",
        after: "docker inspect once 2>&1 | grep -i 'no such'",
    },
    Writer {
        what: "networks",
        before: "true",
        during: "docker network create --subnet 10.9.0.0/24 back",
        after: "docker network inspect back || docker network create --subnet 10.9.0.0/24 back",
    },
    Writer {
        what: "an image's removal",
        before: "docker tag busybox spare",
        during: "docker rmi spare; touch $D.untagged",
        after: "test -e $D.untagged || docker rmi spare",
    },
    Writer {
        what: "a volume's removal",
        before: "docker volume create unused",
        during: "docker volume rm unused; touch $D.removed",
        after: "test -e $D.removed || docker volume rm unused; test ! -e $D/volumes/unused",
    },
];

const MANAGER: &[Writer] = &[
    Writer {
        what: "the Raft log and its snapshots",
        before: "docker swarm update --snapshot-interval 5",
        during: "for i in $(seq 30); do head -c 400k /dev/zero | timeout 5 docker config create c$i -; done",
        after: "echo new | docker config create after$$ -",
    },
    Writer {
        what: "a service's tasks",
        before: "docker service create -d --name web --restart-delay 1s busybox sleep 1d
            until docker ps | grep web; do sleep 0.2; done",
        during: "docker kill $(docker ps -q)",
        after: "docker ps | grep web; docker service ls | grep 1/1",
    },
];

fn check(disk: &Disk, fault: Fault, writers: &[Writer]) {
    for writer in writers {
        disk.ok(writer.before);
    }
    for writer in writers {
        disk.begin(fault);
        disk.sh(writer.during);
    }
    disk.end(fault);
    for writer in writers {
        disk.eventually(writer.what, writer.after);
    }
}

/// Returns a lab with daemons, whose first host has a disk of its own.
fn lab_with_disk(hosts: usize) -> (TestLab, Disk) {
    let lab = TestLab::without_daemons(&[hosts]);
    let disk = Disk::new(&lab.all_hosts()[0]);
    for host in lab.all_hosts() {
        start_daemon(&host, &[]);
        host.import_busybox().unwrap();
    }
    (lab, disk)
}

fn check_engine(fault: Fault) {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let (lab, disk) = lab_with_disk(1);
    let _syslog = UnixDatagram::bind(disk.ok("echo $D.syslog")).unwrap();
    check(&disk, fault, ENGINE);
    assert_clean_after(lab, fault);
}

fn check_manager(fault: Fault) {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let (lab, disk) = lab_with_disk(1);
    swarm_init(&lab.all_hosts()[0]);
    check(&disk, fault, MANAGER);
    disk.ok("grep 'store has failed' $D/../daemon.log");
    assert_clean_after(lab, fault);
}

fn assert_clean_after(mut lab: TestLab, fault: Fault) {
    if fault == Fault::ReadOnly {
        lab = lab.without_audit("the test's mount has hidden the containers' own, so these stay");
    }
    assert_clean(lab);
}

#[lab::test(full)]
fn engine_goes_on_after_a_full_disk() {
    check_engine(Fault::NoSpace);
}

#[lab::test(full)]
fn engine_goes_on_after_a_disk_without_inodes() {
    check_engine(Fault::NoInodes);
}

#[lab::test(full)]
fn engine_goes_on_after_a_read_only_disk() {
    check_engine(Fault::ReadOnly);
}

#[lab::test(full)]
fn manager_goes_on_after_a_full_disk() {
    check_manager(Fault::NoSpace);
}

#[lab::test(full)]
fn manager_goes_on_after_a_read_only_disk() {
    check_manager(Fault::ReadOnly);
}

#[lab::test(full)]
fn worker_catches_up_with_its_tasks_and_its_promotion() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let (lab, disk) = lab_with_disk(2);
    let [worker, manager] = lab.hosts();
    swarm_init(&manager);
    swarm_join(&worker, &manager);
    disk.begin(Fault::ReadOnly);
    manager.ok(
        "docker service create -d --constraint node.hostname==h1 --restart-condition none \
        --name once busybox echo marker-two",
    );
    disk.eventually(
        "the task arrives",
        "grep \"store this node's tasks\" $D/../daemon.log",
    );
    disk.end(Fault::ReadOnly);
    disk.eventually("tasks.db", "grep -q marker-two $D/swarm/worker/tasks.db");
    // A task that starts or ends frees blocks, which would be room for the certificate.
    eventually_eq(70, "Shutdown".to_owned(), || {
        manager.ok("docker service ps --format '{{.DesiredState}}' once")
    });

    disk.begin(Fault::NoSpace);
    manager.ok("docker node promote h1");
    disk.eventually(
        "no room for a certificate",
        "grep 'failed to renew' $D/../daemon.log",
    );
    disk.ok("truncate -s -300k $D/ballast/big; sync -f $D");
    disk.eventually(
        "no room for a store",
        "grep 'cannot join the managers' $D/../daemon.log",
    );
    // The only manager still has its quorum.
    manager.ok("echo text | docker config create one -");
    disk.end(Fault::NoSpace);
    disk.eventually("the promotion", "docker config inspect one");
    assert_clean(lab);
}

/// Each attempt has a little more room, so that it fails at a later step.
#[lab::test(full)]
fn command_that_fails_half_way_can_be_repeated() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let (lab, disk) = lab_with_disk(1);
    let init = format!(
        "docker swarm init --advertise-addr {}",
        lab.all_hosts()[0].addr
    );
    let one_inode = (Fault::NoInodes, "cd $D/ballast; rm $(ls | head -1)");
    let some_space = (
        Fault::NoSpace,
        "truncate -s -400k $D/ballast/big; sync -f $D",
    );
    let one_block = (Fault::NoSpace, "truncate -s -4k $D/ballast/big; sync -f $D");
    // A new database shrinks after a few commits. The second start lets that happen before the disk is full.
    disk.ok(
        "docker network create front; id=$(docker run -d --name late busybox sleep 1d)
        docker kill late; docker start late; docker kill late; rm $D/containers/$id/resolv.conf*",
    );
    let resolver = "docker network connect front late || true
        docker exec late grep 127.0.0.11 /etc/resolv.conf; docker exec late touch /file";
    let no_volume = "test ! -e $D/volumes/labelled";
    let leave = "docker node ls; docker swarm leave -f";
    for ((fault, make_room), command, after_failure, after_success) in [
        (
            one_inode,
            "docker volume create --label a=b labelled",
            no_volume,
            "true",
        ),
        (
            some_space,
            "docker create -v filled:/bin busybox true",
            "true",
            "diff -r --no-dereference $D/volumes/filled/_data $D/layers/*/diff/bin",
        ),
        (one_block, "docker start late", "true", resolver),
        (one_inode, &init, "true", leave),
        (some_space, &init, "true", leave),
    ] {
        disk.begin(fault);
        let failures = (0..40).position(|_| {
            let output = disk.sh(command);
            if output.status != 0 {
                assert!(
                    ::disk::is_unwritable(&output.stderr),
                    "{command}: {}",
                    output.stderr
                );
                disk.ok(after_failure);
                disk.ok(make_room);
            }
            output.status == 0
        });
        assert!(failures > Some(0), "{command}: {failures:?}");
        disk.end(fault);
        if command == init {
            disk.eventually("the list of managers", "test -s $D/swarm/state.json");
        }
        disk.eventually(command, after_success);
    }
    assert_clean(lab);
}

#[lab::test(full)]
fn mesh_host_learns_what_it_could_not_store() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let disk = Disk::new(&h2);
    start_mesh(&lab.all_hosts());
    disk.eventually("the hosts meet", "grep '\"h1\"' $D/mesh/mesh.json");
    disk.begin(Fault::NoSpace);
    h1.ok("docker network create -d overlay shared");
    disk.eventually("the write fails", "grep 'No space' $D/../daemon.log");
    disk.end(Fault::NoSpace);
    h1.ok("docker run -d --name far --network shared busybox sleep 1d");
    disk.eventually(
        "the network",
        "docker run --rm --network shared busybox ping -c1 -W2 far",
    );
    assert_clean(lab);
}

/// Its own log is on a full disk throughout. The daemon and its processes log in the same way.
#[lab::test(full)]
fn plugin_gives_out_the_pool_that_it_could_not_store() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let disk = Disk::new(&h1);
    let dir = disk.ok("echo $D");
    let plugin = Background::start(
        &h1,
        &format!(
            "{} plugin --log-level debug --socket {dir}.sock --data-root {dir} --exec-root {dir}.run \
         --pidfile {dir}.pid 2>/dev/full",
            binary().display()
        ),
    );
    let call = "curl -s --unix-socket $D.sock http://plugin/IpamDriver";
    disk.eventually(
        "the plugin answers",
        &format!("{call}.GetCapabilities -d ''"),
    );
    let spaces = disk.ok(&format!("{call}.GetDefaultAddressSpaces -d ''"));
    let spaces: serde_json::Value = serde_json::from_str(&spaces).unwrap();
    let space = &spaces["LocalDefaultAddressSpace"];
    for (number, fault) in (1..).zip([Fault::NoSpace, Fault::NoInodes, Fault::ReadOnly]) {
        let request = format!(
            r#"{call}.RequestPool -d '{{"AddressSpace":{space},"Pool":"10.{number}.0.0/24"}}'"#
        );
        disk.begin(fault);
        assert!(::disk::is_unwritable(&disk.ok(&request)), "{fault:?}");
        disk.end(fault);
        disk.ok(&format!("{request} | grep PoolID"));
    }
    drop(plugin);
    assert_clean(lab);
}
