//! Services with local volumes, when their node is cut off.

use lab::Host;

use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

/// A database that takes its time to close.
const DATABASE: &str = r#"--stop-grace-period 30s busybox sh -c 'echo open >>/data/log; trap "sleep 4; echo close >>/data/log; exit" TERM; sleep 1d & wait'"#;

fn log(host: &Host, volume: &str) -> String {
    let line = format!("xargs -a $(docker volume inspect -f '{{{{.Mountpoint}}}}' {volume})/log");
    host.sh(&line).stdout.trim().to_owned()
}

#[lab::test(full)]
fn a_database_stays_with_its_volume_or_says_that_it_has_left() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let mut lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let says = |service: &str, text: &str| {
        wait_until(90, text, || {
            h1.ok(&format!("docker service ps --no-trunc {service}"))
                .contains(text)
        });
    };
    let program = binary();
    let pontoon = program.display();
    let stay = "-l pontoon.stay-with-volumes=true";
    h1.ok("docker node update --availability pause h1");
    for (name, options) in [
        ("stays", stay),
        ("freed", stay),
        ("moves", ""),
        ("tied", "--constraint node.hostname==h2"),
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --mount src={name},dst=/data {options} {DATABASE}"
        ));
        wait_for_replicas(60, &h1, name, "1/1");
    }
    h1.ok("docker node update --availability active h1");
    let advice = h1.sh(&format!("{pontoon} doctor")).stdout;
    assert!(advice.contains("empty volumes: moves\n"), "{advice}");
    assert!(
        h1.sh(&format!("{pontoon} swarm release stays"))
            .stderr
            .contains("does not wait")
    );
    let first = task_on(&h2, "stays");

    lab.network().partition(&["h2"]).unwrap();
    says("stays", "waits for its volumes on node h2");
    wait_for_replicas(10, &h1, "stays", "0/1");
    says("moves", "moved without its volumes, which are on node h2");
    // The CLI rounds --until down to a whole second.
    crate::common::wait_until(10, "the move is among the events", || {
        h1.ok("docker events --since 1h --until 0s -f event=move")
            .contains("name=moves")
    });
    h1.ok(&format!("{pontoon} swarm release freed.1 --to h1"));
    eventually_eq(60, "open".to_owned(), || log(&h1, "freed"));
    wait_for_replicas(60, &h1, "moves", "1/1");

    lab.network().heal().unwrap();
    eventually_eq(90, "open close open".to_owned(), || log(&h2, "tied"));
    assert_eq!(task_on(&h2, "stays"), first);
    assert_eq!(log(&h1, "stays"), "");

    h1.ok(&format!(
        "{pontoon} swarm stay-with-volumes on && docker node update --availability drain h1"
    ));
    says("moves", "waits for its volumes on node h1");
    lab.assert_clean();
}
