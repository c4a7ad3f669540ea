//! `docker exec`, `attach` and `logs`: a container's input and output.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use crate::common::background::Background;
use crate::common::container::{inspect, run};
use crate::common::engine_lab::EngineLab;
use crate::common::{Shell as _, eventually_eq, is_docker, skip_part_on_docker, wait_until};
use lab::Host;

#[lab::test(full, swarm_endpoint)]
fn exec_runs_commands_in_a_running_container() {
    let (lab, h1) = EngineLab::start();
    run(&h1, "c1", "-e BASE=1");
    for (options, expected) in [
        ("c1 sh -c 'echo $BASE'", "1"),
        ("-e ADDED=2 c1 sh -c 'echo $BASE$ADDED'", "12"),
        ("-w /tmp c1 pwd", "/tmp"),
        ("-u nobody c1 id -u", "65534"),
        (
            "c1 sh -c 'cat /proc/1/cmdline | tr \"\\0\" \" \"'",
            "sleep 3600",
        ),
    ] {
        assert_eq!(
            h1.ok(&format!("docker exec {options}")),
            expected,
            "{options}"
        );
    }
    assert_eq!(h1.sh("docker exec c1 sh -c 'exit 7'").status, 7);
    assert_eq!(h1.sh("docker exec c1 /etc").status, 126);
    // Shells and later versions of Docker have 127 here, 20.10 has 126.
    assert_eq!(
        h1.sh("docker exec c1 /no/such").status,
        if is_docker() { 126 } else { 127 }
    );
    assert_eq!(h1.ok("echo fed | docker exec -i c1 cat"), "fed");
    let split = h1.sh("docker exec c1 sh -c 'echo out; echo err >&2'");
    assert_eq!(
        (split.stdout.as_str(), split.stderr.as_str()),
        ("out\n", "err\n")
    );
    let tty = h1.ok(
        "script -qec 'stty rows 33 cols 77; docker exec -it c1 sh -c \
         \"until stty size | grep 33; do sleep 0.1; done; tty\"' /dev/null",
    );
    assert!(tty.contains("33 77") && tty.contains("/dev/pts/0"), "{tty}");
    h1.ok("docker exec -d c1 sh -c 'sleep 0.1; echo done > /tmp/proof'");
    wait_until(30, "a detached exec has run", || {
        h1.sh("docker exec c1 grep done /tmp/proof").status == 0
    });
    lab.assert_clean();
}

#[lab::test(full, swarm_endpoint)]
fn attach_and_logs_show_a_containers_output() {
    let (lab, h1) = EngineLab::start();
    let talk = |name: &str, meanwhile: &str| {
        h1.ok(&format!(
            "docker run -d --name {name} busybox sh -c 'trap \"echo last; exit 5\" USR1; \
             for i in 1 2 3; do echo line $i; done; echo oops >&2; \
             while sleep 0.1; do {meanwhile}; done'"
        ));
        wait_until(30, "logs", || {
            let logs = h1.sh(&format!("docker logs {name}"));
            logs.stdout.starts_with("line 1\nline 2\nline 3\n") && logs.stderr == "oops\n"
        });
    };
    talk("talks", "true");
    talk("ticks", "echo tick");
    let mut attached = Background::start(&h1, "docker attach --no-stdin ticks");
    let mut followed = Background::start(&h1, "docker logs -f talks");
    wait_until(30, "attached output", || attached.output().contains("tick"));
    wait_until(30, "followed logs", || followed.output().contains("line 3"));
    h1.ok("docker kill -s USR1 talks ticks");
    wait_until(30, "attach ends with the container's exit code", || {
        attached.status() == Some(5)
    });
    wait_until(30, "followed logs end", || followed.status() == Some(0));
    assert_eq!(attached.output().trim_start_matches("tick\n"), "last\n");
    let logs = h1.sh("docker logs talks");
    assert_eq!(
        (logs.stdout.as_str(), logs.stderr.as_str()),
        ("line 1\nline 2\nline 3\nlast\n", "oops\n")
    );
    assert_eq!(h1.ok("docker logs --tail 1 talks"), "last");
    assert_eq!(h1.ok("docker logs --tail 0 talks 2>&1"), "");
    assert_eq!(
        h1.ok("docker logs -t --tail 1 talks | grep -cE '^20[0-9-]+T[0-9:]+\\.[0-9]{9}Z last$'"),
        "1"
    );
    assert_eq!(
        h1.ok("docker logs --since 2h talks 2>/dev/null | wc -l"),
        "4"
    );
    assert_eq!(h1.ok("docker logs --until 1h talks 2>&1 | wc -l"), "0");

    // Standard input reaches a container that keeps it open, and so does its end.
    h1.ok("docker create -i --name listens busybox cat");
    assert_eq!(h1.ok("echo heard | docker start -ai listens"), "heard");
    assert_eq!(h1.ok("docker logs listens"), "heard");
    h1.ok("docker run -di --name obeys busybox sh");
    assert_eq!(h1.sh("echo exit 6 | docker attach obeys").status, 6);
    // The detach keys leave the container running.
    h1.ok("docker run -dit --name shell busybox sh");
    // The shell's answer shows that the terminal is raw, and passes the keys on.
    let detach = format!(
        "cd {}; shown() {{ until grep -qs $1 screen; do sleep 0.1; done; }}; \
         (echo 'echo is$((6*7))'; shown is42; printf '\\020\\021'; shown escape) | \
         script -qfec 'docker attach shell' screen",
        h1.dir().display()
    );
    let detached = h1.sh(&detach).stdout;
    assert!(detached.contains("read escape sequence"), "{detached}");
    assert_eq!(inspect(&h1, "shell", "{{.State.Status}}"), "running");
    lab.assert_clean();
}

/// Requests a process's streams like an SDK, with an HTTP upgrade. Returns the connection, and the response's head with
/// whatever arrived together with it.
fn upgrade(host: &Host, path: &str, body: &str) -> (UnixStream, String) {
    let socket = host.ok("echo ${DOCKER_HOST#unix://}");
    let mut stream = UnixStream::connect(socket).unwrap();
    let timeout = Some(std::time::Duration::from_secs(20));
    stream.set_read_timeout(timeout).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let (mut buffer, mut first) = (vec![0; 8192], String::new());
    while !first.contains("\r\n\r\n") {
        let read = stream.read(&mut buffer).unwrap();
        assert_ne!(read, 0, "{first}");
        first += &String::from_utf8_lossy(&buffer[..read]);
    }
    assert!(first.starts_with("HTTP/1.1 101 "), "{first}");
    (stream, first)
}

#[lab::test(full, swarm_endpoint)]
fn hijacked_streams_are_complete_and_end_after_the_exit_code_is_known() {
    let (lab, h1) = EngineLab::start();
    run(&h1, "c1", "");
    let api =
        "curl -s --unix-socket ${DOCKER_HOST#unix://} -H content-type:application/json http://d";
    for _ in 0..5 {
        let made = h1.json(&format!(
            "{api}/containers/c1/exec -d '{{\"AttachStdout\":true,\"Cmd\":[\"echo\",\"hi\"]}}'"
        ));
        let exec = made["Id"].as_str().unwrap();
        let (mut stream, first) = upgrade(&h1, &format!("/exec/{exec}/start"), "{}");
        assert!(
            first.ends_with("\r\n\r\n"),
            "output arrived together with the response's head: {first:?}"
        );
        let mut output = Vec::new();
        stream.read_to_end(&mut output).unwrap();
        assert_eq!(output, b"\x01\0\0\0\0\0\0\x03hi\n");
        let state = h1.json(&format!("{api}/exec/{exec}/json"));
        assert_eq!(
            (&state["Running"], &state["ExitCode"]),
            (&false.into(), &0.into())
        );
    }

    // The client sends more input than the process reads.
    let cut = h1.sh("for i in 1 2 3 4 5 6 7 8; do yes | docker exec -i c1 head -c 2; done");
    assert_eq!((cut.stdout, cut.stderr), ("y\n".repeat(8), String::new()));

    // When the stream ends, the exit code can be inspected.
    for _ in 0..3 {
        h1.ok("docker run -di --name ends busybox sh -c 'read line; exit 3'");
        let (mut stream, _) = upgrade(&h1, "/containers/ends/attach?stream=1&stdin=1&stdout=1", "");
        stream.write_all(b"go\n").unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
        // 20.10 may be some milliseconds late.
        let state = inspect(&h1, "ends", "{{.State.Status}} {{.State.ExitCode}}");
        assert!(state == "exited 3" || skip_part_on_docker(), "{state}");
        h1.ok("docker rm -f ends");
    }

    // The log's earlier output does not arrive together with the response's head either; the next run's output follows it.
    h1.ok("docker create --name logs busybox echo again");
    for lines in 1..4 {
        let (mut stream, first) =
            upgrade(&h1, "/containers/logs/attach?logs=1&stream=1&stdout=1", "");
        // Docker sends both in one packet.
        assert!(
            first.ends_with("\r\n\r\n") || skip_part_on_docker(),
            "{first:?}"
        );
        h1.ok("docker start logs");
        let mut output = Vec::new();
        stream.read_to_end(&mut output).unwrap();
        let output = first + &String::from_utf8_lossy(&output);
        assert_eq!(output.matches("again").count(), lines);
    }

    // A restart goes on when its client has gone while the container was stopping.
    h1.ok("docker run -d --name slow busybox sh -c \
         'trap \"echo stopping\" TERM; trap exit USR1; echo up; while :; do sleep 0.1; done'");
    let logs = || h1.ok("docker logs slow");
    eventually_eq(30, "up".to_owned(), logs);
    let first = inspect(&h1, "slow", "{{.State.Pid}}");
    let mut client = Background::start(&h1, "docker restart -t 600 slow");
    eventually_eq(30, "up\nstopping".to_owned(), logs);
    assert_eq!(client.status(), None);
    drop(client);
    // The daemon gets time to notice that.
    h1.ok(&format!("sleep 0.5; kill -USR1 {first}"));
    eventually_eq(30, "up\nstopping\nup".to_owned(), logs);
    lab.assert_clean();
}

/// Nomad asks at once, and takes an exec that is not running for one that has ended.
#[lab::test(full, swarm_endpoint)]
fn an_exec_is_running_once_its_start_is_answered() {
    if crate::common::skip_on_docker("Docker answers first") {
        return;
    }
    let (lab, h1) = EngineLab::start();
    run(&h1, "c1", "");
    let curl = format!(
        "curl -s --unix-socket {} -H Content-Type:application/json",
        h1.socket().display()
    );
    let exec = h1.json(&format!(
        r#"{curl} -d '{{"Cmd":["sleep","99"]}}' docker/containers/c1/exec"#
    ));
    let id = exec["Id"].as_str().unwrap();
    let is_running = || h1.json(&format!("{curl} docker/exec/{id}/json"))["Running"] == true;
    assert!(!is_running());
    let mut start = UnixStream::connect(h1.socket()).unwrap();
    let head = "HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
    write!(start, "POST /exec/{id}/start {head}").unwrap();
    // The process waits for the rest of the head to be read.
    start.read_exact(&mut [0; 12]).unwrap();
    assert!(is_running());
    h1.ok("docker rm -f c1");
    lab.assert_clean();
}
