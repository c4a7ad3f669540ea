//! Hundreds of containers start and stop at once: nothing leaks, and no address is given twice.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;

use crate::common::container::{address, can_ping};
use crate::common::many_containers::{for_all, local_addresses, remove, start};
use crate::common::{Shell as _, TestLab, eventually_eq, footprint, skip_part_on_docker};

const CONTAINERS: usize = 200;

#[lab::test(full, busy)]
fn two_hundred_containers_start_and_stop_concurrently() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create --subnet 10.77.0.0/16 many");
    let before = footprint(&h1);
    let began = Instant::now();
    for_all(CONTAINERS, |number| start(&h1, number, "many"));
    println!("{CONTAINERS} containers started in {:?}", began.elapsed());
    let addresses = local_addresses(&h1, "many");
    let different: BTreeSet<_> = addresses.iter().collect();
    assert_eq!((addresses.len(), different.len()), (CONTAINERS, CONTAINERS));
    assert_eq!(h1.ok("docker ps -q | wc -l"), CONTAINERS.to_string());
    assert!(can_ping(&h1, "m0", &format!("m{}", CONTAINERS - 1)));

    // Remove all of them, and meanwhile start and remove every fourth once more.
    let began = Instant::now();
    for_all(CONTAINERS, |number| {
        remove(&h1, number);
        if number % 4 == 0 {
            start(&h1, number, "many");
            remove(&h1, number);
        }
    });
    println!("{CONTAINERS} containers removed in {:?}", began.elapsed());
    eventually_eq(5, before, || footprint(&h1));
    if !skip_part_on_docker() {
        let drift = h1.json(&format!(
            "{} drift --format json",
            env!("CARGO_BIN_EXE_pontoon")
        ));
        assert_eq!(
            (&drift["Failed"], &drift["Differences"]),
            (&0.into(), &Value::Array(vec![]))
        );
    }
    // Every address is free again: a new container gets the first one.
    h1.ok("docker run -d --name last --network many busybox sleep 3600");
    if !skip_part_on_docker() {
        assert_eq!(address(&h1, "last", "many"), "10.77.0.2");
    }
    h1.ok("docker rm -f last && docker network rm many");
    lab.assert_clean();
}
