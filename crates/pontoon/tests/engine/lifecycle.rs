//! Containers start, stop, pause, restart and are removed.

use crate::common::background::Background;
use crate::common::container::{inspect, pid, run};
use crate::common::{Shell as _, TestLab, eventually_eq, wait_until};

#[lab::test(full)]
fn restart_policies_restart_containers() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let starts = |name: &str| {
        inspect(
            &h1,
            name,
            "{{.RestartCount}} {{.State.Status}} {{.State.ExitCode}}",
        )
    };
    h1.ok("docker run -d --name fails --restart on-failure:2 busybox sh -c 'exit 4'");
    h1.ok("docker run -d --name ends --restart on-failure busybox true");
    eventually_eq(10, "2 exited 4".to_string(), || starts("fails"));
    eventually_eq(5, "0 exited 0".to_string(), || starts("ends"));
    run(&h1, "stays", "--restart always");
    let old = pid(&h1, "stays");
    h1.ok(&format!("kill -9 {old}"));
    eventually_eq(10, "1 running 0".to_string(), || starts("stays"));
    assert_ne!(pid(&h1, "stays"), old);
    // A container stopped by the user is not restarted.
    h1.ok("docker stop stays");
    assert_eq!(inspect(&h1, "stays", "{{.State.Status}}"), "exited");
    h1.ok("docker start stays && docker update --restart no stays && docker kill stays");
    eventually_eq(5, "exited".to_string(), || {
        inspect(&h1, "stays", "{{.State.Status}}")
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_stop_wait_kill_pause_and_are_removed() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let state = |name: &str| inspect(&h1, name, "{{.State.Status}} {{.State.ExitCode}}");
    let trap = "busybox sh -c 'trap \"exit 9\" TERM; trap \"exit 8\" USR1; echo up; while :; do sleep 0.1; done'";
    h1.ok(&format!("docker run -d --name polite {trap}"));
    let mut wait = Background::start(&h1, "docker wait polite");
    eventually_eq(5, "up".to_owned(), || h1.ok("docker logs polite"));
    h1.ok("docker stop polite");
    assert_eq!(state("polite"), "exited 9");
    wait_until(5, "docker wait returns", || wait.status() == Some(0));
    assert_eq!(wait.output(), "9\n");
    assert_eq!(h1.ok("docker wait polite"), "9");
    h1.ok("docker start polite");
    eventually_eq(5, "up\nup".to_owned(), || h1.ok("docker logs polite"));
    h1.ok("docker kill -s USR1 polite");
    eventually_eq(5, "exited 8".to_string(), || state("polite"));

    run(&h1, "deaf", "");
    h1.ok("docker stop -t 1 deaf");
    assert_eq!(state("deaf"), "exited 137");
    let before =
        h1.ok("docker start deaf; docker inspect -f '{{.State.StartedAt}} {{.State.Pid}}' deaf");
    h1.ok("docker restart -t 0 deaf");
    assert_ne!(
        h1.ok("docker start deaf; docker inspect -f '{{.State.StartedAt}} {{.State.Pid}}' deaf"),
        before
    );
    h1.ok("docker pause deaf");
    assert_eq!(state("deaf"), "paused 0");
    assert!(h1.ok("docker ps").contains("(Paused)"));
    h1.ok("docker unpause deaf && docker exec deaf true");
    assert_eq!(h1.ok("docker rm -f deaf polite"), "deaf\npolite");
    assert_eq!(h1.ok("docker ps -aq"), "");

    let cut = h1.ok("docker create --name short busybox echo hello");
    assert_eq!(h1.ok(&format!("docker start -a {}", &cut[..6])), "hello");
    h1.ok(
        "docker run -d --name other busybox true && docker wait other && docker container prune -f",
    );
    assert_eq!(h1.ok("docker ps -aq"), "");
    lab.assert_clean();
}
