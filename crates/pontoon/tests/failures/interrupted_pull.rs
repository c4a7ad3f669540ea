//! A daemon is killed in the middle of a pull.

use std::fs;

use crate::common::background::Background;
use crate::common::registry::{Options, Registry};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};

#[lab::test(full)]
fn a_pull_goes_on_after_the_daemon_was_killed() {
    if skip_on_docker("Docker does not resume a pull after a restart") {
        return;
    }
    let flags = ["--insecure-registry", "198.18.0.0/15"];
    let lab = TestLab::with_flags(&[2], &flags);
    let [h1, h2] = lab.hosts();
    let registry = Registry::start(&h1, 5000, Options::default());
    let image = format!("{}/big", registry.address);
    let size = 8 << 20;
    h1.ok(&format!(
        "docker run --name make busybox dd if=/dev/urandom of=/noise bs={size} count=1 && \
         docker export make | docker import - {image} && docker rm make && docker push {image}"
    ));
    let downloads = h2.dir().join("data/downloads");
    let arrived = || -> u64 {
        let files = fs::read_dir(&downloads).unwrap().flatten();
        files
            .filter_map(|file| file.metadata().ok())
            .map(|file| file.len())
            .sum()
    };
    // The download stalls after half of the layer, however quick the machine is.
    h2.ok(&format!(
        "nft 'add table ip stall; add chain ip stall in {{ type filter hook input priority 0; }}; \
         add rule ip stall in tcp sport 5000 quota over {} bytes drop'",
        size / 2
    ));
    let _pull = Background::start(&h2, &format!("docker pull {image}"));
    wait_until(20, "a part has arrived", || arrived() > 0);
    h2.kill_daemon().unwrap();
    h2.ok("nft delete table ip stall");
    let before = arrived();
    assert!((1..size).contains(&before), "{before}");
    h2.spawn_pontoon(&binary(), &flags).unwrap();
    assert_eq!(h2.ok("docker images -q | wc -l"), "1");
    assert_eq!(
        h2.ok(&format!(
            "ls {} | wc -l",
            h2.dir().join("data/layers").display()
        )),
        "1"
    );
    h2.ok(&format!(
        "docker pull {image} && docker run --rm {image} true"
    ));
    wait_until(10, "the registry logs a partial download", || {
        registry.process.output().contains("\" 206 ")
    });
    assert_eq!(arrived(), 0);
    lab.assert_clean();
}
