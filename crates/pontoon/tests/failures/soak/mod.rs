//! `make test-all PARTS=soak`: seeded random faults under steady traffic, in each way that hosts share a network.
//!
//! `MINUTES` and `SEED` choose the length and the faults, `STORE` the server of `external_store` (etcd, consul or zk).
//! `FAULTS="Cut SlowLink"` leaves out all other kinds.

mod faults;
mod losses;
mod site;

use std::time::{Duration, Instant};

use crate::common::random::Random;
use site::{Mode, Site};

/// The time without faults after the time in which losses are put down to one.
const CALM: Duration = Duration::from_secs(5);

fn soak(mode: Mode) {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seed = number("SEED").unwrap_or_else(losses::now);
    let end = Instant::now() + Duration::from_secs(60 * number("MINUTES").unwrap_or(60));
    println!("{mode:?}: SEED={seed}");
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut site = Site::start(mode);
    let began = losses::now();
    let mut faults = Vec::new();
    while Instant::now() < end {
        let fault = faults::cause(&mut site, &mut random);
        println!("{:5} s  {fault}", (fault.start - began) / 1000);
        std::thread::sleep(Duration::from_millis(fault.recovery) + CALM);
        faults.push(fault);
    }
    let late = losses::report(&site.probes(), &faults, began);
    site.assert_whole();
    assert_eq!(late, 0, "losses that no fault on their path explains");
    site.lab.assert_clean();
}

#[test]
#[ignore = "make test-all PARTS=soak"]
fn swarm() {
    soak(Mode::Swarm);
}

#[test]
#[ignore = "make test-all PARTS=soak"]
fn anywhere() {
    soak(Mode::Anywhere);
}

#[test]
#[ignore = "make test-all PARTS=soak"]
fn mesh() {
    soak(Mode::Mesh);
}

#[test]
#[ignore = "make test-all PARTS=soak"]
fn external_store() {
    soak(Mode::Store);
}

#[test]
#[ignore = "make test-all PARTS=soak"]
fn flannel() {
    soak(Mode::Flannel);
}
