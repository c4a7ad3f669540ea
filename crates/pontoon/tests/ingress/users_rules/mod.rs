//! Tests that a user's own routes and firewall rules have the same effect as under Docker. Each table has a row for a user's set-up
//! and a column for each path of packets, and is checked again after each event on the host.
//!
//! The tables also run against dockerd: `PONTOON_E2E_ENGINE=docker scripts/vm scripts/test/each <this program> users_rules::`.

mod in_container;
mod on_host;
mod routed_clients;

use std::time::Duration;

use lab::Host;

use crate::common::{Shell as _, is_docker, start_daemon, wait_until};

/// A little longer than the time between two comparisons of all rows.
const REPAIR_TIMER: Duration = Duration::from_secs(35);

/// The user's set-up, and a word for each path.
type Row = (&'static str, Vec<String>);

fn row(name: &'static str, cells: &str) -> Row {
    (name, cells.split_whitespace().map(str::to_owned).collect())
}

/// Waits for the table, which may take a moment after the user's change.
fn settle(expected: &[Row], mut observe: impl FnMut() -> Vec<Row>) {
    wait_until(120, "the table is as expected", || {
        let seen = observe();
        println!("{seen:?}");
        seen == expected
    });
}

/// An open path may lose a packet on a busy machine. A closed one must not be open even once.
fn assert_holds(event: &str, expected: &[Row], mut observe: impl FnMut() -> Vec<Row>) {
    settle(expected, || {
        let seen = observe();
        for ((name, seen), (_, expected)) in seen.iter().zip(expected) {
            let mut cells = seen.iter().zip(expected);
            assert!(
                cells.all(|(seen, expected)| seen == expected || seen == "closed"),
                "{name} after {event}: {seen:?}, not {expected:?}"
            );
        }
        seen
    });
}

/// Checks the table after each event on the host. `containers` join another network.
fn assert_holds_through_events(
    host: &Host,
    containers: &[String],
    expected: &[Row],
    mut observe: impl FnMut() -> Vec<Row>,
) {
    host.ok("docker network create -d overlay --attachable later");
    if is_docker() {
        // Docker connects a task only to a network that its node has already. In the virtual machine, it may miss its own deadline.
        host.ok("docker create --name first --network later busybox sleep 1d");
        wait_until(300, "Docker has the network", || {
            host.sh("docker start first").status == 0
        });
    }
    for container in containers {
        host.ok(&format!("docker network connect later {container}"));
    }
    assert_holds("a connect", expected, &mut observe);
    if is_docker() {
        return;
    }
    std::thread::sleep(REPAIR_TIMER);
    assert_holds("the repair timer", expected, &mut observe);
    host.kill_daemon().unwrap();
    assert_holds("the daemon's end", expected, &mut observe);
    start_daemon(host, &[]);
    assert_holds("the daemon's start", expected, &mut observe);
}
