//! An agent among 5,000 nodes, and flanneld beside it if `FLANNELD` names that.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::cluster::{ANNOTATION, Cluster, Node};
use super::mixed::{flanneld, start_flanneld};
use super::routes;
use crate::common::{Shell as _, TestLab, wait_until};

const NODES: usize = 5000;

/// With twenty images, it has 5 kB.
fn node(number: usize) -> Value {
    let [high, low] = u16::try_from(number).unwrap().to_be_bytes();
    let data = json!({"VNI": 1, "VtepMAC": format!("02:00:00:00:{high:02x}:{low:02x}")});
    let image = |n| json!({"names": [format!("localhost/team/image-{n}@sha256:{n:064}"), format!("localhost/team/image-{n}:1.0")], "sizeBytes": 1 << 26});
    json!({
        "metadata": {"name": format!("n{number}"), "annotations": {
            format!("{ANNOTATION}/kube-subnet-manager"): "true",
            format!("{ANNOTATION}/backend-type"): "vxlan",
            format!("{ANNOTATION}/backend-data"): data.to_string(),
            format!("{ANNOTATION}/public-ip"): format!("198.19.{high}.{low}"),
        }},
        "spec": {"podCIDR": format!("10.{}.{low}.0/24", high + 1)},
        "status": {"images": Vec::from_iter((0..20).map(image))},
    })
}

/// From the start of `curl` until the kernel reports the new forwarding entry.
fn time_of_a_change(cluster: &Cluster, node: &Node, address: &str) -> Duration {
    let mut monitor = node.host.command("timeout");
    let mut monitor = monitor
        .args(["30", "bridge", "monitor", "fdb"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(monitor.stdout.take().unwrap()).lines();
    std::thread::sleep(Duration::from_millis(300));
    let start = Instant::now();
    let time = std::thread::scope(|scope| {
        scope.spawn(|| cluster.annotate("n7", "public-ip", address.into()));
        assert!(lines.any(|line| line.unwrap().contains(address)));
        start.elapsed()
    });
    node.host.ok(&format!("kill {}", monitor.id()));
    monitor.wait().unwrap();
    time
}

#[test]
#[ignore = "make bench"]
fn five_thousand_nodes() {
    let lab = TestLab::without_daemons(&[2]);
    let Some(cluster) = Cluster::start(&lab.outside()) else {
        return;
    };
    cluster.apply_manifest();
    cluster.add_nodes((1..NODES).map(node));
    let config = json!({"Network": "10.0.0.0/8", "Backend": {"Type": "vxlan"}});
    println!(
        "\n{NODES} nodes   start to all routes   one change (median of 9)   memory (peak)   writes, CPU in 60 idle s"
    );
    for (number, host) in lab
        .all_hosts()
        .iter()
        .enumerate()
        .take(1 + usize::from(flanneld().is_some()))
    {
        cluster.add_nodes([json!({"metadata": {"name": host.name}, "spec": {"podCIDR": format!("10.0.{number}.0/24")}})]);
        let mut node = Node::new(host, &cluster);
        let begin = Instant::now();
        match number {
            0 => node.start(&config),
            _ => start_flanneld(&mut node, &config),
        }
        wait_until(600, "all routes are there", || {
            routes(&node) >= NODES - 1 + number
        });
        let start = begin.elapsed();
        let mut changes = Vec::from_iter(
            (1..10).map(|n| time_of_a_change(&cluster, &node, &format!("198.19.20{number}.{n}"))),
        );
        changes.sort();
        let process = host.ok(&format!("pgrep -P {}", node.agent.as_ref().unwrap().id()));
        let number_in = |line: String| host.ok(&line).parse::<u64>().unwrap();
        let ticks = || number_in(format!("awk '{{print $14 + $15}}' /proc/{process}/stat"));
        let (writes, busy) = (cluster.writes(), ticks());
        std::thread::sleep(Duration::from_secs(60));
        let [memory, peak] = ["VmRSS", "VmHWM"].map(|key| {
            number_in(format!("awk '/{key}/ {{print $2}}' /proc/{process}/status")) >> 10
        });
        println!(
            "{:<12} {start:<21.2?} {:<26.1?} {memory} ({peak}) MiB     {}, {} ms",
            ["Pontoon", "flanneld"][number],
            changes[4],
            cluster.writes() - writes,
            (ticks() - busy) * 10
        );
    }
    drop(cluster);
    lab.assert_clean();
}
