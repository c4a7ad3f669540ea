//! Nodes whose certificate expired while they were switched off. Their daemons run with a clock that is ahead.

use std::os::unix::fs::PermissionsExt as _;

use lab::Host;

use crate::common::container::{address, can_ping_without_daemon, pid};
use crate::common::error_table::error_text;
use crate::common::swarm::{node_id, node_states, run_overlay_pair, swarm_init, swarm_join};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

/// Starts the daemon of a host whose clock is ahead by `offset` (`+3h`).
fn start_in_future(host: &Host, offset: &str) {
    let script = format!(
        "#!/bin/sh\nexport FAKETIME={offset} FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1\n\
         LD_PRELOAD=$(ls /usr/lib/*/faketime/libfaketimeMT.so.1) exec {} \"$@\"\n",
        binary().display()
    );
    let program = host.dir().join("pontoon-in-future");
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    host.spawn_pontoon(&program, &[]).unwrap();
}

fn swarm_error(host: &Host) -> String {
    host.ok("docker info -f '{{.Swarm.Error}}'")
}

#[lab::test(full)]
fn node_with_an_expired_certificate_comes_back_once_it_is_approved() {
    if skip_on_docker("Docker cannot renew an expired certificate") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    h1.ok("docker swarm update --cert-expiry 1h");
    swarm_join(&h2, &h1);
    swarm_join(&h3, &h1);
    run_overlay_pair(&h1, &h2);
    let (p2, a1) = (pid(&h2, "c2"), address(&h1, "c1", "att"));
    let (n2, n3) = (node_id(&h2), node_id(&h3));
    h2.kill_daemon().unwrap();
    h3.stop_daemon().unwrap();
    h1.ok("docker swarm update --cert-expiry 2160h");
    h1.ok(&format!("docker node rm --force {n3}"));

    start_in_future(&h2, "+3h");
    start_in_future(&h3, "+3h");
    let approve = format!("pontoon swarm approve {n2}");
    wait_until(10, "the node says what to do", || {
        swarm_error(&h2).contains(&approve)
    });
    wait_until(10, "the removed node stays out", || {
        swarm_error(&h3).ends_with(&format!("node {n3} was removed from swarm"))
    });
    let message = format!("docker node inspect -f '{{{{.Status.Message}}}}' {n2}");
    assert!(h1.ok(&message).contains(&approve));
    let waiting = "docker node ls -q -f node.label=pontoon.expired-certificate=waiting";
    h1.ok(&format!("docker node update --label-add zone=a {n2}"));
    let labels = format!("docker node inspect -f '{{{{.Spec.Labels}}}}' {n2}");
    assert_eq!(h1.ok(&labels), "map[zone:a]");
    assert_eq!(h1.ok(waiting), n2);

    let approve = format!("{} swarm approve {n2}", env!("CARGO_BIN_EXE_pontoon"));
    h1.ok(&approve);
    eventually_eq(20, String::new(), || swarm_error(&h2));
    assert_eq!(node_id(&h2), n2);
    eventually_eq(5, "Ready Ready".to_owned(), || node_states(&h1));
    assert_eq!(h1.ok(waiting), "");
    let again = error_text(&h1.sh(&approve).stderr);
    assert_eq!(again, "pontoon: node <id> does not wait for an approval");
    // The container that ran all the time is still on its network.
    assert_eq!(pid(&h2, "c2"), p2);
    wait_until(10, "the other container is reached", || {
        can_ping_without_daemon(&h2, &p2, &a1)
    });

    // Nobody could approve the return of the only manager.
    h1.stop_daemon().unwrap();
    start_in_future(&h1, "+100d");
    let own = "docker node ls --format '{{if .Self}}{{.Status}} {{.ManagerStatus}}{{end}}'";
    eventually_eq(10, "Ready Leader".to_owned(), || {
        h1.sh(own).stdout.trim().to_owned()
    });
    lab.without(&h2).without(&h3).assert_clean();
}
