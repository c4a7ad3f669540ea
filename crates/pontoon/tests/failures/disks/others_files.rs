//! The daemon deletes and unmounts only what is its own.

use super::NOT_DOCKER;
use crate::common::container::run;
use crate::common::small_server::with_roots;
use crate::common::swarm::swarm_init;
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, start_pontoon};

#[lab::test(quick)]
fn a_disk_that_is_mounted_after_the_start_is_not_changed() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let ok = |line: &str| h1.ok(&with_roots(&h1, line));
    ok(
        "docker run --name db -v data:/data busybox sh -c 'echo orders >>/data/table; cat /data/table'",
    );
    ok("docker save busybox >$DATA.tar");
    h1.stop_daemon().unwrap();
    ok("mv $DATA $DATA.disk && mkdir $DATA");
    h1.start_daemon().unwrap();
    ok("tar -cT /dev/null | docker import - tool");

    ok("mount --bind $DATA.disk $DATA");
    let files = || ok("cd $DATA && find . -printf '%p %s %T@\\n' | sort");
    let before = files();
    for command in [
        "rmi tool",
        "image prune -af",
        "volume prune -af",
        "volume rm data",
        "volume create new",
        "builder prune -af",
        "load -i $DATA.tar",
        "create tool true",
        "network create new",
        "swarm init --advertise-addr eth0",
    ] {
        let output = h1.sh(&with_roots(&h1, &format!("docker {command}")));
        let is_refused = output.status != 0 && output.stderr.contains("is no longer the directory");
        assert!(is_refused, "{command}: {output:?}");
    }
    assert!(h1.sh("docker info").stderr.contains("restart the daemon"));
    let doctor = h1.sh(&format!("{} doctor", binary().display())).stdout;
    assert!(doctor.contains("is no longer the directory"), "{doctor}");
    h1.stop_daemon().unwrap();
    assert_eq!(files(), before);

    h1.start_daemon().unwrap();
    assert_eq!(ok("docker start -a db"), "orders\norders");
    lab.assert_clean_except(|line| disk::is_unwritable(&line));
}

#[lab::test(quick)]
fn files_without_a_record_and_mounts_of_others_stay() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let ok = |line: &str| h1.ok(&with_roots(&h1, line));
    ok("mkdir -p $DATA/tmp && touch $DATA/tmp/mine");
    let refused = h1.spawn_pontoon(&binary(), &[]).unwrap_err();
    assert!(
        format!("{refused:#}").contains("not Pontoon's"),
        "{refused:#}"
    );
    ok(
        "rm $DATA/tmp/mine && mkdir -p $DATA/layers/lost+found $DATA/containers/lost+found $DATA/downloads $DATA/swarm",
    );
    ok("touch -d 2020-01-01 $DATA/downloads/mine && mount -t tmpfs own $DATA/swarm");
    start_pontoon(&h1, &[]);
    h1.import_busybox().unwrap();

    swarm_init(&h1);
    assert_eq!(
        ok("docker swarm leave -f >/dev/null && mountpoint -q $DATA/swarm && ls $DATA/swarm"),
        ""
    );

    ok(
        "docker volume create --label a=b own && mkdir $DATA.own && touch $DATA.own/rows && mount --bind $DATA.own $DATA/volumes/own/_data",
    );
    let refused = h1.sh("docker volume rm own").stderr;
    assert!(refused.contains("unmount it first"), "{refused}");
    assert_eq!(
        ok("docker volume prune -af >/dev/null; ls $DATA.own; docker volume ls -qf label=a=b"),
        "rows\nown"
    );

    ok(
        "docker volume create outer && cd $DATA/volumes/outer/_data && mkdir inner && touch rows && mount -t tmpfs own inner",
    );
    ok("! docker volume rm outer && cd $DATA/volumes/outer/_data && ls rows && umount inner");

    ok("mkdir -p $DATA.late/outer/_data && mount --bind $DATA.late $DATA/volumes");
    let refused = h1.sh("docker volume prune -af").stderr;
    assert!(refused.contains("is no longer the directory"), "{refused}");
    ok("ls $DATA/volumes/outer/_data && umount $DATA/volumes");

    ok(
        "docker volume create moved && touch $DATA/volumes/moved/_data/rows && mv $DATA/volumes/moved $DATA.moved",
    );
    ok(
        "ln -s $DATA.moved $DATA/volumes/moved && docker volume rm moved && ls $DATA.moved/_data/rows",
    );

    // The database of a backup lacks a later container.
    h1.stop_daemon().unwrap();
    ok("cp $DATA/engine.redb $DATA.redb");
    h1.start_daemon().unwrap();
    let later = run(&h1, "later", "");
    ok("docker exec later touch /written && docker stop later");
    h1.stop_daemon().unwrap();
    ok("cp $DATA.redb $DATA/engine.redb");
    h1.start_daemon().unwrap();
    ok("docker image prune -af");
    ok(&format!(
        "cd $DATA && ls containers/{later}/upper/written downloads/mine && rm -r containers/{later}"
    ));
    ok("rmdir $DATA/layers/lost+found $DATA/containers/lost+found");
    lab.assert_clean();
}
