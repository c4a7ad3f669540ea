//! The daemon is killed at random moments of a container's life: afterwards every container and image is whole or gone.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::common::background::Background;
use crate::common::random::Random;
use crate::common::{Shell as _, TestLab, eventually_eq, footprint, skip_on_docker};
use lab::Host;

const COMMANDS: &[&str] = &[
    "docker create --name NAME busybox sleep 3600",
    "docker run -d --name NAME -v /data busybox sh -c 'echo $$ >/file; exec sleep 3600'",
    "docker start NAME",
    "docker stop -t 0 NAME",
    "docker rm -f NAME",
    "docker commit NAME made-NAME",
    "docker rmi made-NAME",
];
const TIME: Duration = Duration::from_secs(15);
/// The longest command takes about as long.
const LONGEST_MS: u64 = 250;

#[lab::test(full, busy)]
fn daemon_killed_at_random_moments_leaves_whole_containers_and_images() {
    if skip_on_docker("Docker 20.10 leaves unfinished changes behind") {
        return;
    }
    let mut random = Random::seeded();
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let before = footprint(&h1);
    let began = Instant::now();
    let mut kills = 0;
    while began.elapsed() < TIME {
        let mut commands = Vec::new();
        for _ in 0..4 {
            let name = ["c1", "c2"][random.below(2)];
            commands.push(COMMANDS[random.below(COMMANDS.len())].replace("NAME", name));
        }
        // Most fail, because the container is missing or in another state.
        let script = format!("sh -c {:?}", commands.join("; ").replace("$$", "\\$\\$"));
        let running = Background::start(&h1, &script);
        std::thread::sleep(Duration::from_millis(
            random.below(4 * LONGEST_MS as usize) as u64
        ));
        h1.kill_daemon().unwrap();
        drop(running);
        h1.restart_daemon().unwrap();
        assert_whole(&h1, &format!("kill {kills}, {commands:?}"));
        kills += 1;
    }
    println!("{kills} kills");
    h1.ok("docker ps -aq | xargs -r docker rm -fv; docker rmi made-c1 made-c2 || true");
    h1.ok("docker image prune -f");
    eventually_eq(10, before, || footprint(&h1));
    lab.assert_clean();
}

/// Checks that the folders on disk are those of the listed containers and images, and that each of these works.
fn assert_whole(host: &Host, what: &str) {
    let set =
        |line: &str| -> BTreeSet<String> { host.ok(line).lines().map(str::to_owned).collect() };
    let data = host.dir().join("data");
    let data = data.display();
    let containers = set("docker ps -aq --no-trunc");
    assert_eq!(set(&format!("ls {data}/containers")), containers, "{what}");
    let mut layers = set(
        "docker images -aq | sort -u | xargs docker image inspect -f '{{range .RootFS.Layers}}{{println .}}{{end}}'",
    );
    layers.remove("");
    let stored = set(&format!("ls {data}/layers | sed s/^/sha256:/"));
    assert!(stored.is_superset(&layers), "{what}: {layers:?} {stored:?}");
    assert_eq!(host.ok("docker ps -q -f status=paused"), "", "{what}");
    for container in set("docker ps -q") {
        host.ok(&format!("docker exec {container} true"));
    }
    for image in set("docker images -aq") {
        host.ok(&format!("docker run --rm --network none {image} true"));
    }
    for container in set("docker ps -aq -f status=exited -f status=created") {
        host.ok(&format!(
            "docker start {container} && docker stop -t 0 {container}"
        ));
    }
}
