//! Who can use the data root.

use crate::common::container::run;
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, start_pontoon};

#[lab::test(full)]
fn other_users_reach_no_volume_and_no_image() {
    if skip_on_docker("it reads Pontoon's data root") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dir = host.dir().display().to_string();
    host.ok("docker run --rm --network none -v db:/db busybox sh -c 'echo rows >/db/table'");
    run(&host, "app", "--user 1000 -v db:/db");
    let program = host.ok(&format!(
        "cd {dir} && chmod 711 . && ls data/layers/*/diff/bin/busybox"
    ));
    let nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    let reachable = || {
        let paths = format!("data/volumes/db/_data/table {program} exec/mounts/.");
        host.sh(&format!("cd {dir} && {nobody} ls -d {paths}"))
            .stdout
            .lines()
            .count()
    };
    assert_eq!(reachable(), 0);

    // The roots as earlier versions left them, in a directory that an administrator prepared.
    host.stop_daemon().unwrap();
    host.ok(&format!(
        "chmod 755 {dir}/data {dir}/exec/mounts && chgrp 65534 {dir}/data"
    ));
    assert_eq!(reachable(), 3);
    host.start_daemon().unwrap();
    assert_eq!(reachable(), 0);
    let read = "cat /etc/hosts >/dev/null && cat /db/table";
    assert_eq!(host.ok(&format!("docker exec app sh -c '{read}'")), "rows");
    assert_eq!(
        host.ok(&format!(
            "docker run --rm --user 1000 -v db:/db busybox sh -c '{read}'"
        )),
        "rows"
    );
    host.ok("docker rm -f app");
    lab.assert_clean();
}

#[lab::test(full)]
fn dockers_data_root_is_refused_and_left_unchanged() {
    let lab = TestLab::without_daemons(&[1, 1]);
    let [host, other] = lab.hosts();
    let [data, own] = [&host, &other].map(|host| host.dir().join("data").display().to_string());
    let refusal = || {
        let files = format!("find {data} -printf '%p %m %s %T@\\n' | sort");
        let before = host.ok(&files);
        let error = other
            .spawn_pontoon(&binary(), &["--data-root", &data])
            .unwrap_err();
        assert_eq!(host.ok(&files), before);
        error.to_string().lines().last().unwrap().to_owned()
    };
    start_pontoon(&other, &[]);
    other.import_busybox().unwrap();
    other.ok("docker create --name ours busybox true");
    other.stop_daemon().unwrap();
    host.spawn_dockerd(&[]).unwrap();
    host.import_busybox().unwrap();
    host.ok("docker create --name db busybox true && docker volume create rows");
    host.ok(&format!("docker swarm init --advertise-addr {}", host.addr));
    host.stop_daemon().unwrap();
    let error = refusal();
    assert!(
        error.contains(&format!("{data} is Docker's data root")),
        "{error}"
    );

    // A root that both have used, as earlier versions allowed.
    host.ok(&format!(
        "cp -a {own}/engine.redb {own}/layers {own}/containers {data}"
    ));
    for part in ["containers", "swarm"] {
        let error = refusal();
        let (_, named) = error
            .split_once("is also Docker's data root, and ")
            .expect(&error);
        let named = named.split(' ').next().unwrap();
        assert!(named.starts_with(&format!("{data}/{part}")), "{error}");
        host.ok(&format!("mv {named} {data}/.."));
    }
    start_pontoon(&other, &["--data-root", &data]);
    assert_eq!(
        other.ok("docker start -a ours && docker volume ls -q"),
        "rows"
    );
    assert!(
        host.ok(&format!("cat {data}/image/*/repositories.json"))
            .contains("busybox")
    );
    other.stop_daemon().unwrap();
    lab.without(&host).without(&other).assert_clean();
}
