//! `make test-all PARTS=ageing`: a swarm of two nodes lives through `CYCLES` crashes, jobs, execs, redeploys and visits of a third node.
//!
//! After each tenth of them, the test measures what each node holds. Nothing may grow after the first tenth.

use std::collections::BTreeMap;

use lab::Host;

use crate::common::container::{inspect, run};
use crate::common::swarm::{CREATE_SERVICE, create_overlay, node_id, swarm_init, swarm_join};
use crate::common::{Shell as _, TestLab, wait_until};

/// Each measure has its line of shell, and the amount by which it may vary. `$PIDS` are the host's `pontoon` processes.
const MEASURES: [(&str, &str, u64); 9] = [
    ("memory in KiB", "for pid in $PIDS; do awk '/^RssAnon/ {print $2}' /proc/$pid/status; done", 4096),
    ("descriptors", "for pid in $PIDS; do ls /proc/$pid/fd | wc -l; done", 20),
    ("processes", "pgrep -c --ns $$ --nslist net", 6),
    ("mounts", "grep -c $PWD /proc/mounts", 6),
    ("files", "find data exec -xdev | wc -l", 100),
    ("databases in KiB", "du -k --apparent-size data/*.redb data/network data/swarm/worker | cut -f1", 2048),
    ("Raft log in KiB", "du -sk --apparent-size data/swarm/raft | cut -f1", 8192),
    ("gossip entries", "curl -s 127.0.0.1:9323/metrics | awk '/^pontoon_gossip_entries/ {print $2}'", 200),
    (
        "BPF entries",
        "for map in $(for pid in $PIDS; do sed -n 's/^map_id://p' /proc/$pid/fdinfo/*; done | sort -u); do
             bpftool -j map show id $map | grep -q '\"type\":\"hash' && bpftool -j map dump id $map | jq length
         done",
        50,
    ),
];

fn measure(host: &Host, line: &str) -> u64 {
    let output = host.sh(&format!(
        "cd {}; PIDS=$(pgrep --ns $$ --nslist net pontoon); {line}",
        host.dir().display()
    ));
    let numbers = output
        .stdout
        .lines()
        .map(|number| number.parse::<u64>().unwrap());
    numbers.sum()
}

fn live_through(cycle: u64, [h1, h2, h3]: &[Host; 3]) {
    let host = if cycle.is_multiple_of(2) { h1 } else { h2 };
    match cycle % 101 {
        0 => {
            swarm_join(h3, h1);
            let id = node_id(h3);
            h3.ok("docker swarm leave");
            h1.ok(&format!("docker node rm -f {id}"));
        }
        1..=40 => {
            host.ok(
                "docker exec client sh -c 'nslookup -type=a web.; nc -w 1 web 80 </dev/null; true'",
            );
        }
        41..=60 => {
            host.ok(&format!(
                "docker run --rm --name job{cycle} --network att busybox true"
            ));
        }
        61..=80 => {
            // The restart resets the policy's backoff.
            host.ok(
                "docker restart crasher && kill -9 $(docker inspect -f '{{.State.Pid}}' crasher)",
            );
            wait_until(60, "the container is back", || {
                inspect(host, "crasher", "{{.State.Status}} {{.RestartCount}}") == "running 1"
            });
        }
        81..=90 => {
            h1.ok(&format!("docker service create -d --no-resolve-image --name job{cycle} --mode replicated-job --network att busybox true"));
            wait_until(60, "the job is done", || {
                h1.ok(&format!(
                    "docker service ps --format '{{{{.CurrentState}}}}' job{cycle}"
                ))
                .starts_with("Complete")
            });
            h1.ok(&format!("docker service rm job{cycle}"));
        }
        _ => {
            h1.ok(&format!(
                "docker service update -d --env-add CYCLE={cycle} web"
            ));
            wait_until(60, "the new task runs", || {
                let task = "docker service ps -qf desired-state=running web | head -n 1";
                let state = h1.sh(&format!("docker inspect -f '{{{{.Status.State}}}} {{{{.Spec.ContainerSpec.Env}}}}' $({task})"));
                state.stdout.trim() == format!("running [CYCLE={cycle}]")
            });
        }
    }
}

#[test]
#[ignore = "make test-all PARTS=ageing"]
fn nothing_grows() {
    let cycles: u64 = std::env::var("CYCLES").map_or(10_000, |text| text.parse().unwrap());
    let lab = TestLab::with_flags(&[3], &["--metrics-addr=127.0.0.1:9323"]);
    let hosts = lab.hosts();
    let [h1, h2, _] = &hosts;
    swarm_init(h1);
    swarm_join(h2, h1);
    create_overlay(h1);
    let placed = "--constraint node.hostname!=h3";
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network att -p 8080:80 {placed} busybox httpd -f"
    ));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name failing --network att --restart-delay 2s {placed} busybox false"
    ));
    for host in [h1, h2] {
        host.ok("docker run -d --name client --stop-timeout 0 --network att --health-cmd true --health-interval 2s busybox sleep 1d");
        run(host, "crasher", "--network att --restart always");
    }
    let mut series = BTreeMap::<(&str, &str), (u64, Vec<u64>)>::new();
    for tenth in 0..10 {
        for cycle in tenth * cycles / 10..(tenth + 1) * cycles / 10 {
            live_through(cycle, &hosts);
        }
        for host in [h1, h2] {
            for (name, line, slack) in MEASURES {
                let (_, values) = series
                    .entry((name, &host.name))
                    .or_insert((slack, Vec::new()));
                let value = measure(host, line);
                let is_managers = name.starts_with("Raft") && host.name != h1.name;
                assert!(value > 0 || is_managers, "cannot measure {name}");
                values.push(value);
                println!("{name} on {}: {values:?}", host.name);
            }
        }
    }
    series.retain(|_, (slack, values)| {
        let peak = |tenths: &[u64]| *tenths.iter().max().unwrap();
        peak(&values[7..]) > peak(&values[..3]) + *slack
    });
    assert!(series.is_empty(), "these grow: {series:?}");
    h1.ok("docker service rm failing");
    lab.assert_clean();
}
