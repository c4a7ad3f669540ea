//! The monitor of containers: its logs and streams, with and without the daemon.

use std::time::{Duration, Instant};

use crate::common::background::Background;
use crate::common::container::{inspect, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};

#[lab::test(full)]
fn commands_end_although_the_monitor_hangs_or_dies() {
    if skip_on_docker("the monitor is Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for signal in ["STOP", "KILL"] {
        let id = run(&h1, "c1", "");
        let pid_file = h1
            .dir()
            .join("exec/containers")
            .join(id)
            .join("monitor.pid");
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
    if skip_on_docker("the monitor is Pontoon's") {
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
        let sizes = h1.sh(&format!("stat -c %s {log}*")).stdout;
        let total: u64 = sizes.lines().flat_map(str::parse::<u64>).sum();
        // While a reader lists the files, one may grow by a pipe's worth of lines.
        assert!(total < 20 << 20, "{total}");
    }
    h1.ok("docker rm -f flood");
    lab.assert_clean();
}

#[lab::test(quick)]
fn json_files_are_written_and_rotated_while_no_daemon_runs() {
    if skip_on_docker("dockerd writes no log while it is stopped") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok(r#"docker run -d --name c1 -l app=shop --log-opt labels=app --log-opt max-size=10k --log-opt max-file=3 busybox sh -c '
        until [ -e /go ]; do sleep 0.1; done; seq 1000; printf "caf\351 in "; sleep 0.2; echo two pieces; printf last; exit 3'"#);
    let log = inspect(&h1, "c1", "{{.LogPath}}");
    assert!(log.ends_with("-json.log"), "{log}");
    let process = pid(&h1, "c1");
    h1.kill_daemon().unwrap();
    std::fs::write(format!("/proc/{process}/root/go"), "").unwrap();
    wait_until(30, "the last line is there", || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("last"))
    });

    assert_eq!(h1.ok(&format!("ls {log}* | wc -l")), "3");
    let mut text = String::new();
    for suffix in [".2", ".1", ""] {
        let records = std::fs::read_to_string(format!("{log}{suffix}")).unwrap();
        assert!(records.len() < 10_200, "{suffix}: {}", records.len());
        for record in records.lines() {
            let record: serde_json::Value = serde_json::from_str(record).unwrap();
            assert_eq!(record["attrs"]["app"], "shop");
            text += record["log"].as_str().unwrap();
            text += "|";
        }
    }
    assert!(
        text.ends_with("999\n|1000\n|caf\u{fffd} in two pieces\n|last|"),
        "{text}"
    );
    start_daemon(&h1, &[]);
    assert_eq!(h1.ok("docker wait c1"), "3");
    h1.ok(r#"test "$(docker logs --tail 2 c1)" = "$(printf 'caf\351 in two pieces\nlast')""#);
    lab.assert_clean();
}

#[lab::test(full)]
fn bulk_streams_arrive_whole_also_at_a_client_that_reads_after_the_exit() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "c1", "");
    let file = h1.dir().join("random").display().to_string();
    let sum = h1.ok(&format!("head -c 20M /dev/urandom | tee {file} | md5sum"));
    for command in [
        "exec -i c1",
        "run --rm -i --log-driver none busybox",
        "run --rm -i busybox",
    ] {
        assert_eq!(
            h1.ok(&format!("docker {command} cat <{file} | md5sum")),
            sum,
            "{command}"
        );
    }
    // These sizes fill the pipes on the way to different degrees.
    for size in [300_000, 900_000, 3_000_000] {
        let late = format!(
            "docker run --rm --log-driver none busybox head -c {size} /dev/zero | (sleep 1; wc -c)"
        );
        assert_eq!(h1.ok(&late), size.to_string());
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_client_that_asks_for_the_log_gets_an_unfinished_prompt_and_no_line_twice() {
    if skip_on_docker("dockerd loses the unfinished line") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker run -d --name c1 busybox sh -c 'printf \"old\\nname? \"; until [ -e /go ]; do sleep 0.1; done; echo new'");
    wait_until(20, "the log has a line", || {
        h1.ok("docker logs c1") == "old"
    });
    let mut client = Background::start(
        &h1,
        &format!(
            "curl -sN -X POST --unix-socket {} 'http://d/containers/c1/attach?logs=1&stream=1&stdout=1'",
            h1.socket().display()
        ),
    );
    wait_until(20, "the prompt arrives", || {
        client.output().contains("name? ")
    });
    std::fs::write(format!("/proc/{}/root/go", pid(&h1, "c1")), "").unwrap();
    wait_until(20, "the stream ends", || client.status().is_some());
    let text = client.output().replace(char::is_control, "");
    assert_eq!(text, "oldname? new");
    lab.assert_clean();
}

#[lab::test(full)]
fn output_that_follows_an_execs_end_arrives_and_a_runs_last_line_stands_alone() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "c1", "");
    assert_eq!(
        h1.ok("docker exec c1 sh -c '(sleep 0.3; echo late) & exit 0'"),
        "late"
    );
    assert_eq!(h1.ok("docker exec c1 sh -c 'sleep 1d & echo done'"), "done");
    h1.ok("docker run --name twice busybox printf 'first\\nlast' && docker start -a twice");
    assert_eq!(h1.ok("docker logs --tail 2 twice"), "first\nlast");
    lab.assert_clean();
}
