//! A conmon that hangs or is killed, and a container that floods its log.

use std::time::{Duration, Instant};

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

#[lab::test(full)]
fn commands_end_although_conmon_hangs_or_dies() {
    if skip_on_docker("Docker does not use conmon") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for signal in ["STOP", "KILL"] {
        let id = run(&h1, "c1", "");
        let pid_file = h1.dir().join("exec/containers").join(id).join("conmon.pid");
        h1.ok(&format!("kill -{signal} $(cat {})", pid_file.display()));
        let start = Instant::now();
        h1.ok("docker stop -t 1 c1");
        let took = start.elapsed();
        assert!(took < Duration::from_secs(15), "SIG{signal}: {took:?}");
        assert_eq!(inspect(&h1, "c1", "{{.State.Status}}"), "exited");
        h1.ok("docker start c1");
        assert_eq!(h1.ok("docker exec c1 echo works"), "works");
        h1.ok("docker rm -f c1");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_flooded_log_stays_small_and_others_get_answers() {
    if skip_on_docker("Docker does not use conmon") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker run -d --name flood --log-opt max-size=1m --log-opt max-file=2 busybox yes");
    let log = inspect(&h1, "flood", "{{.LogPath}}");
    for _ in 0..20 {
        let start = Instant::now();
        h1.ok("docker ps");
        assert_eq!(h1.ok("docker logs --tail 1 flood"), "y");
        assert!(start.elapsed() < Duration::from_secs(5));
        // Each file counts once, under its number. While the daemon is late, a file grows by what is
        // written meanwhile, so only a size that stays is too large.
        wait_until(10, "the log is smaller than 200 MiB", || {
            let sizes = h1.sh(&format!("stat -c %s {log}.[0-9]*"));
            let total: u64 = sizes.stdout.lines().flat_map(str::parse::<u64>).sum();
            sizes.status == 0 && total < 200 << 20
        });
    }
    h1.ok("docker rm -f flood");
    lab.assert_clean();
}
