//! `--log-opt max-size` and `max-file`: rotated logs, read by `docker logs`.

use crate::common::background::Background;
use crate::common::container::{inspect, pid};
use crate::common::engine_lab::EngineLab;
use crate::common::{
    Shell as _, TestLab, is_docker, skip_on_docker, skip_part_on_docker, start_daemon, wait_until,
};

/// Asserts that these lines count upwards without a gap, and returns the first and the last number.
fn assert_counts(lines: &str) -> (u32, u32) {
    let numbers: Vec<u32> = lines.lines().map(|line| line.parse().unwrap()).collect();
    let first = numbers[0];
    let counted = first..first + u32::try_from(numbers.len()).unwrap();
    let gap = numbers.iter().copied().zip(counted).find(|(a, b)| a != b);
    assert_eq!(gap, None, "read and expected number");
    (first, numbers[numbers.len() - 1])
}

/// Creates a file in the container of process `pid`. An exec would be killed if the file ends the container.
fn touch(pid: &str, file: &str) {
    std::fs::write(format!("/proc/{pid}/root/{file}"), "").unwrap();
}

#[lab::test(full)]
fn rotated_logs_lose_no_line_also_when_the_daemon_is_killed() {
    if skip_on_docker("dockerd loses log lines when it is killed") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok(
        "docker run -d --name all --log-opt max-size=100k --log-opt max-file=1000 busybox seq 100000",
    );
    let mut followed = Background::start(&h1, "docker logs -f all");
    wait_until(30, "logs -f ends", || followed.status() == Some(0));
    assert_eq!(assert_counts(&followed.output()), (1, 100_000));
    assert_eq!(assert_counts(&h1.ok("docker logs all")), (1, 100_000));
    let tail = h1.ok("docker logs --tail 30000 all");
    assert_eq!(assert_counts(&tail), (70_001, 100_000));

    // The first half is written while the daemon is away, the second one slowly enough to be rotated.
    let count = "seq 3000; for n in $(seq 3000 300 5700); do until [ -e /go$n ]; do sleep 0.1; done; \
                 for i in $(seq $((n+1)) $((n+300))); do echo $i; [ $((i%20)) = 0 ] && sleep 0.01; done; done";
    h1.ok(&format!(
        "docker run -d --name few --log-opt max-size=20k --log-opt max-file=3 --log-opt compress=true busybox sh -c '{count}'"
    ));
    if !skip_part_on_docker() {
        h1.kill_daemon().unwrap();
        start_daemon(&h1, &[]);
    }
    let writer = pid(&h1, "few");
    let mut followed = Background::start(&h1, "docker logs -f --tail 1 few");
    // The writer stays less than a file ahead, so no file is deleted before the follower has read it.
    for line in (3000..6000).step_by(300) {
        wait_until(30, &format!("the follower has line {line}"), || {
            followed.output().ends_with(&format!("{line}\n"))
        });
        touch(&writer, &format!("go{line}"));
    }
    wait_until(60, "logs -f ends", || followed.status() == Some(0));
    assert_eq!(assert_counts(&followed.output()).1, 6000);
    let (first, last) = assert_counts(&h1.ok("docker logs few"));
    assert!(first > 1, "old lines are deleted");
    assert_eq!(last, 6000);
    let log = inspect(&h1, "few", "{{.LogPath}}");
    let files = h1.ok(&format!("ls {log}*"));
    assert!(files.contains(".gz"), "{files}");
    lab.assert_clean();
}

#[lab::test(full, swarm_endpoint)]
fn log_options_are_checked() {
    let (lab, h1) = EngineLab::start();
    for (options, error) in [
        (
            "--log-driver nope",
            if is_docker() {
                "error looking up logging plugin nope"
            } else {
                "logger: no log driver named 'nope' is registered"
            },
        ),
        (
            "--log-opt nope=1",
            "unknown log opt 'nope' for json-file log driver",
        ),
        (
            "--log-opt mode=nope",
            "logger: logging mode not supported: nope",
        ),
        (
            "--log-opt max-buffer-size=1m",
            "max-buffer-size option is only supported with 'mode=non-blocking'",
        ),
        ("--log-opt max-size=1x", "invalid"),
        ("--log-opt max-file=0", "max-file cannot be less than 1"),
        (
            "--log-opt compress=true --log-opt max-file=1",
            "compress cannot be true when max-file is less than 2",
        ),
    ] {
        let run = h1.sh(&format!("docker run --rm {options} busybox true"));
        assert!(run.stderr.contains(error), "{options}: {}", run.stderr);
        assert_eq!(run.status, 125);
    }
    lab.assert_clean();
}

/// Resident memory in KiB and CPU time in clock ticks of a process.
fn usage(pid: u32) -> (u64, u64) {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let memory = status
        .lines()
        .find(|line| line.starts_with("VmRSS"))
        .unwrap();
    let memory = memory.split_whitespace().nth(1).unwrap().parse().unwrap();
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    let ticks = |at: usize| fields[at].parse::<u64>().unwrap();
    (memory, ticks(11) + ticks(12))
}

#[lab::test(full)]
fn five_hundred_idle_followers_cost_little() {
    use std::io::{Read, Write};
    if skip_on_docker("the limits are those of Pontoon's daemon") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok(
        "docker run -d --name c1 busybox sh -c 'until [ -e /go ]; do sleep 0.1; done; echo late'",
    );
    let writer = pid(&h1, "c1");
    let pid = h1.daemon_pid().unwrap();
    let before = usage(pid).0;
    let follow = |_| {
        let mut client = std::os::unix::net::UnixStream::connect(h1.socket()).unwrap();
        let request = "GET /containers/c1/logs?stdout=1&follow=1 HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n";
        client.write_all(request.as_bytes()).unwrap();
        let mut head = [0; 12];
        client.read_exact(&mut head).unwrap();
        assert_eq!(&head, b"HTTP/1.1 200");
        client
    };
    let clients: Vec<_> = (0..500).map(follow).collect();
    let (memory, start) = usage(pid);
    std::thread::sleep(std::time::Duration::from_secs(2));
    let ticks = usage(pid).1 - start;
    let each = memory.saturating_sub(before) / 500;
    println!("{each} KiB for each follower, {ticks} ticks of CPU in 2 s");
    assert!(each < 100, "{each} KiB for each follower");
    assert!(ticks < 20, "{ticks} ticks of CPU in 2 s");
    touch(&writer, "go");
    for mut client in clients {
        let mut text = String::new();
        client.read_to_string(&mut text).unwrap();
        assert!(text.contains("late\n"), "{text}");
    }
    lab.assert_clean();
}

#[lab::test(full, timed)]
fn a_slow_follower_gets_the_lines_of_files_that_were_deleted_meanwhile() {
    if skip_on_docker("dockerd skips these files") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok(
        "docker run -d --rm --name talker --log-opt max-size=100k --log-opt max-file=2 busybox sh -c \
         'echo ready; until [ -e /go ]; do sleep 0.1; done; \
          for n in $(seq 0 1000 39000); do seq $((n + 1)) $((n + 1000)); sleep 0.05; done'",
    );
    let pid = pid(&host, "talker");
    let lines = host.ok(&format!(
        "docker logs -f talker | {{ read ready; touch /proc/{pid}/root/go; \
         while docker inspect talker >/dev/null; do sleep 0.5; done; cat; }}"
    ));
    assert_eq!(assert_counts(&lines), (1, 40_000));
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn a_log_rotates_by_default_and_an_unlimited_one_keeps_its_first_line() {
    if skip_on_docker("dockerd's json-file has no default limit") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let chatter = "busybox sh -c 'echo first; for n in $(seq 14); do yes $(printf %01000d 0) | head -n 15000; sleep 1; done'";
    h1.ok(&format!("docker run -d --name usual {chatter}"));
    h1.ok(&format!(
        "docker run -d --name all --log-opt max-size=-1 {chatter}"
    ));
    h1.ok("docker wait usual all");
    let first_line = |name: &str| h1.ok(&format!("docker logs {name} | sed -n 1p"));
    assert_ne!(first_line("usual"), "first");
    assert_eq!(first_line("all"), "first");
    lab.assert_clean();
}
