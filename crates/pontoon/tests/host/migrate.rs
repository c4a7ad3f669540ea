//! `pontoon migrate` moves what a real dockerd has stored, and moves it back.
//!
//! `PONTOON_E2E_DOCKER_FLAGS` has more flags for dockerd, such as `--feature containerd-snapshotter=true` for a newer one.

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{address, inspect};
use crate::common::{
    Shell as _, TestLab, binary, connect, dockerd, eventually_eq, skip_on_docker, wait_until,
};

fn path(host: &Host, name: &str) -> String {
    host.dir().join(name).display().to_string()
}

fn start_docker(host: &Host) {
    let flags = std::env::var("PONTOON_E2E_DOCKER_FLAGS").unwrap_or_default();
    dockerd::start(host, &flags.split_whitespace().collect::<Vec<_>>());
}

fn start_pontoon(host: &Host, root: &str) {
    let flags = ["--data-root", root, "--exec-root", &path(host, "px")];
    host.spawn_pontoon(&binary(), &flags).unwrap();
}

fn migrate(host: &Host, root: &str, options: &str) -> String {
    let [from, from_exec, exec] = ["data", "exec", "px"].map(|name| path(host, name));
    format!(
        "{} migrate --from {from} --from-exec-root {from_exec} --data-root {root} --exec-root {exec} {options}",
        binary().display()
    )
}

/// An image with a deleted file and a replaced folder, networks, volumes and containers.
const SET_UP: &str = r#"
docker run --name base busybox sh -c 'mkdir -p /d/old; echo x >/gone' && docker commit base step && docker rm base
docker run --name base step sh -c 'rm -r /gone /d; mkdir /d; echo new >/d/f; ln /d/f /d/g' && docker commit base app:1 && docker rm base
docker network create --label team=a auto
docker network create --subnet 172.28.0.0/24 --ip-range 172.28.0.0/25 -o com.docker.network.bridge.name=shop shop
docker volume create --label kept=yes rows
docker volume create -o type=tmpfs -o device=tmpfs -o o=size=1m scratch
docker run -d --stop-timeout 0 --name db --restart unless-stopped --network shop --ip 172.28.0.50 --network-alias sql -p 8080:80 \
  -v rows:/rows -v /anonymous -v scratch:/scratch --tmpfs /t -v /etc/os-release:/os:ro app:1 sh -c 'echo out; echo err >&2; nc -ll -p 80 -e cat /rows/1'
docker network connect auto db
docker exec db sh -c 'echo first >/rows/1; echo a >/anonymous/a; echo layer >/written; rm /d/g'
docker run -d --stop-timeout 0 --name paused-by-user --restart unless-stopped busybox sleep 1d
docker run -d --stop-timeout 0 --name linked --link paused-by-user:other busybox sleep 1d
docker stop paused-by-user linked
docker create --name fresh --network auto busybox true
"#;

/// What has to be the same with both engines.
fn inventory(host: &Host) -> String {
    host.ok("docker ps -a --no-trunc --format '{{.ID}} {{.Names}} {{.Image}} {{.Command}}' | sort
        docker images --format '{{.Repository}}:{{.Tag}}' | grep -v '<none>' | sort
        docker inspect -f '{{.RootFS.Layers}}' app:1
        docker volume ls -q | sort
        docker volume inspect -f '{{.Labels.kept}}' rows; docker volume inspect -f '{{.Options}}' scratch
        docker network inspect -f '{{.Id}} {{.Labels}} {{range .IPAM.Config}}{{.Subnet}}{{end}}' auto shop
        docker inspect -f '{{.HostConfig.RestartPolicy.Name}} {{.Created}}' db")
}

const READ: &str = "docker exec db sh -c 'cat /rows/1 /anonymous/a /written; ls /d /gone 2>/dev/null; grep -cE \" /(t|scratch|os) \" /proc/mounts' | xargs";

fn move_and_move_back(host: &Host, client: &Host, root: &str) {
    start_docker(host);
    host.import_busybox().unwrap();
    host.ok(&format!("set -e{SET_UP}"));
    let before = inventory(host);
    let plan = host.ok(&migrate(host, root, ""));
    assert!(
        plan.contains("4 containers: ") && plan.contains("dockerd runs on"),
        "{plan}"
    );
    host.stop_daemon().unwrap();

    // Interrupted in the middle of the first layer.
    let stall = path(host, "stall");
    host.ok(&format!("mkdir {stall}; printf '#!/bin/sh\\n/bin/cp \"$@\"; kill -9 $PPID' >{stall}/cp; chmod +x {stall}/cp"));
    assert_ne!(
        host.sh(&format!(
            "PATH={stall}:$PATH {}",
            migrate(host, root, "--apply")
        ))
        .status,
        0
    );
    let [exec, socket] = ["px", "other.sock"].map(|name| path(host, name));
    let daemon = format!(
        "{} daemon --data-root {root} --exec-root {exec} -p {exec}.pid -H unix://{socket} --cgroup-parent {}",
        binary().display(),
        host.cgroup()
    );
    let mut daemon = Background::start(host, &daemon);
    wait_until(20, "the daemon gives up", || daemon.status() == Some(1));
    assert!(
        daemon.output().contains("was interrupted"),
        "{}",
        daemon.output()
    );

    host.ok(&migrate(host, root, "--apply"));
    assert_eq!(host.ok("ip -br link show type bridge"), "");
    let rules = host.ok("iptables -S; iptables -t nat -S; iptables -t raw -S");
    assert!(
        rules
            .lines()
            .all(|rule| rule.starts_with("-P") || rule.contains("DOCKER-USER")),
        "{rules}"
    );
    assert_eq!(host.ok("nft list tables | grep docker || true"), "");
    start_pontoon(host, root);
    assert_eq!(inventory(host), before);
    eventually_eq(10, "db".to_owned(), || {
        host.ok("docker ps --format '{{.Names}}'")
    });
    let published = || connect(client, &format!("{} 8080", host.addr));
    eventually_eq(10, "first".to_owned(), published);
    assert_eq!(host.ok(READ), "first a layer /d: f 3");
    assert_eq!(address(host, "db", "shop"), "172.28.0.50");
    assert_eq!(host.ok("docker logs db 2>/dev/null"), "out\nout");
    host.ok("docker run --rm --network shop busybox ping -c 1 sql");
    host.ok("docker start paused-by-user linked && docker exec linked ping -c 1 other");
    assert_eq!(
        host.ok(&format!("cat {}/volumes/rows/_data/1", path(host, "data"))),
        "first"
    );
    let saved = path(host, "app.tar");
    let digests = host.ok(&format!(
        "docker save -o {saved} app:1; for layer in $(tar -xOf {saved} manifest.json | jq -r '.[0].Layers[]'); do
           echo sha256:$(tar -xOf {saved} $layer | sha256sum | cut -c1-64); done | xargs"
    ));
    assert_eq!(
        format!("[{digests}]"),
        inspect(host, "app:1", "{{.RootFS.Layers}}")
    );

    host.ok("docker exec db sh -c 'echo second >/rows/1; echo changed >/written'");
    host.ok("docker run --name later -v new:/v busybox sh -c 'echo since >/v/f' && docker rm -f fresh && docker rename linked renamed");
    host.ok("docker stop db paused-by-user renamed");
    host.stop_daemon().unwrap();
    let refusal = host.sh(&migrate(host, root, "--undo"));
    assert_eq!(refusal.status, 1);
    assert!(
        refusal
            .stdout
            .contains("container later is unknown to Docker"),
        "{}",
        refusal.stdout
    );
    host.ok(&migrate(host, root, "--undo --leave container:later"));
    start_docker(host);
    assert_eq!(
        host.ok("docker ps -a --format '{{.Names}}' | sort | xargs"),
        "db paused-by-user renamed"
    );
    assert_eq!(inspect(host, "db", "{{.State.Status}}"), "exited");
    host.ok("docker start db");
    eventually_eq(10, "second".to_owned(), published);
    assert_eq!(host.ok(READ), "second a changed /d: f 3");
    assert_eq!(host.ok("docker logs db 2>/dev/null"), "out\nout\nout");
    assert_eq!(
        host.ok("docker run --rm -v new:/v busybox cat /v/f"),
        "since"
    );

    // And there again.
    host.stop_daemon().unwrap();
    host.ok(&migrate(host, root, "--apply"));
    start_pontoon(host, root);
    eventually_eq(10, "db".to_owned(), || {
        host.ok("docker ps --format '{{.Names}}'")
    });
    eventually_eq(10, "second".to_owned(), published);
    host.ok("docker rm -f $(docker ps -aq)");
    host.stop_daemon().unwrap();
}

#[lab::test(full)]
fn a_host_moves_without_copies_and_back() {
    if skip_on_docker("migrate is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let root = path(&h1, "p");
    move_and_move_back(&h1, &h2, &root);
    assert_eq!(
        h1.ok(&format!("find {root}/layers/*/diff -type f -links 1")),
        ""
    );
    lab.without(&h1).assert_clean();
}

#[lab::test(full)]
fn a_host_moves_to_another_file_system_and_back() {
    if skip_on_docker("migrate is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let root = path(&h1, "p");
    h1.ok(&format!(
        "mkdir {root} {root}.real && mount --bind {root}.real {root}"
    ));
    move_and_move_back(&h1, &h2, &root);
    h1.ok(&format!("umount {root}"));
    lab.without(&h1).assert_clean();
}

/// Docker 20.10 does not use that store, but its containerd has one.
#[lab::test(full)]
fn an_image_moves_from_containerds_store() {
    if skip_on_docker("migrate is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let [root, exec, tar] = ["p", "exec", "app.tar"].map(|name| path(&h1, name));
    h1.spawn_dockerd(&[]).unwrap();
    h1.import_busybox().unwrap();
    h1.ok(&format!(
        "docker run --name base busybox sh -c 'echo text >/f; rm /bin/nc' && docker commit base app && docker rm base &&
         docker save -o {tar} app && docker rmi app busybox && ctr -a {exec}/containerd/containerd.sock -n moby images import {tar}"
    ));
    h1.stop_daemon().unwrap();
    h1.ok(&migrate(&h1, &root, "--apply"));
    start_pontoon(&h1, &root);
    let read = "docker run --rm app sh -c 'cat /f /bin/nc 2>&1' | cut -c1-15";
    assert_eq!(h1.ok(read), "text\ncat: can't open");
    assert_eq!(
        h1.ok(&format!("find {root}/layers/*/diff -type f -links 1")),
        ""
    );
    // Loading checks each layer against its digest.
    h1.ok(&format!(
        "docker save -o {tar} app && docker rmi app && docker load -i {tar}"
    ));
    lab.assert_clean();
}
