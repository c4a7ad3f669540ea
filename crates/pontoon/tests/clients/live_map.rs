//! `pontoon ui` in Chromium. The screenshots are left in `target/live-map`; `dark.png` is the one in the README.

use crate::clients;
use crate::common::background::Background;
use crate::common::swarm::wait_for_replicas;
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};

#[lab::test(full)]
fn live_map_shows_a_stack() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let [host, ..] = lab.hosts::<3>();
    let ui = Background::start(&host, &format!("{} ui", binary().display()));
    let (root, clients) = (env!("CARGO_MANIFEST_DIR"), clients());
    host.ok(&format!(
        "docker stack deploy --detach --resolve-image never -c {root}/../../scripts/demo/stack.yml shop"
    ));
    for (service, replicas) in [
        ("web", "2/2"),
        ("api", "3/3"),
        ("worker", "1/1"),
        ("db", "1/1"),
        ("cache", "1/1"),
    ] {
        wait_for_replicas(120, &host, &format!("shop_{service}"), replicas);
    }
    let _visitor = Background::start(
        &lab.outside(),
        &format!("busybox watch -n1 busybox nc -w1 {} 8080", host.addr),
    );
    wait_until(60, "all parts of the stack have talked", || {
        host.sh(&format!("{} policy suggest shop", binary().display()))
            .stdout
            .lines()
            .filter(|line| line.contains("pontoon.allow.from:"))
            .flat_map(|line| line.matches(" on "))
            .count()
            == 4
    });
    let url = ui.output().lines().next().unwrap().to_owned();
    let (clients, folder) = (clients.display(), clients.with_file_name("live-map"));
    let script = format!(
        "{root}/tests/clients/live_map.js {url} {}",
        folder.display()
    );
    let line = format!(
        "env HOME={} NODE_PATH={clients}/browser/node_modules node {script}",
        host.dir().display()
    );
    let mut browser = Background::start(&host, &line);
    wait_until(400, "the browser has ended", || browser.status().is_some());
    println!("{}", browser.output());
    assert_eq!(browser.status(), Some(0));
    drop((ui, _visitor));
    lab.assert_clean();
}

#[lab::test(quick)]
fn the_picture_follows_from_state_and_flows() {
    let tables = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/clients/live_map_tables.js"
    );
    let ran = std::process::Command::new("node")
        .args(["--test", tables])
        .output()
        .unwrap();
    assert!(
        ran.status.success(),
        "{}",
        String::from_utf8_lossy(&ran.stdout)
    );
}
