//! The packages' unit files without systemd: the test opens the socket and hears the notifications, as systemd does.

use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{self, Receiver};

use crate::common::background::Background;
use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};
use crate::host_programs::write_script;
use lab::Host;

const SERVICE: &str = include_str!("../../../../packaging/host/pontoon.service");

/// Starts the daemon with the first client that connects, by the command of the unit file.
fn activate(host: &Host, more: &str) -> Background {
    let dir = host.dir().display().to_string();
    let command = SERVICE.lines().find_map(|l| l.strip_prefix("ExecStart="));
    let flags = format!(
        "--data-root {dir}/data --exec-root {dir}/exec --pidfile {dir}/daemon.pid --cgroup-parent {} {more}",
        host.cgroup()
    );
    let command = command
        .unwrap()
        .replace("/usr/bin/pontoon", &binary().display().to_string())
        .replace("$PONTOON_OPTS", &flags);
    let daemon = Background::start(
        host,
        &format!(
            "systemd-socket-activate -l {dir}/docker.sock -E NOTIFY_SOCKET={dir}/notify -E WATCHDOG_USEC=600000 {command}"
        ),
    );
    wait_until(5, "the socket listens", || {
        daemon.output().contains("Listening on")
    });
    daemon
}

/// Reads notifications as they come: the kernel queues about ten, and then blocks the daemon.
fn notifications(host: &Host) -> Receiver<String> {
    let socket = UnixDatagram::bind(host.dir().join("notify")).unwrap();
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 256];
        while let Ok(length) = socket.recv(&mut buffer) {
            let _ = sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    });
    receiver
}

/// Waits for a notification, and skips others.
fn expect(systemd: &Receiver<String>, message: &str) {
    wait_until(20, message, || {
        systemd.try_iter().any(|heard| heard.trim() == message)
    });
}

#[lab::test(full)]
fn sockets_notifications_and_watchdog() {
    if skip_on_docker("the systemd units are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let systemd = notifications(&h1);
    let config = h1.dir().join("daemon.json");
    let settings = r#"{"hosts": ["tcp://127.0.0.1:2375"], "default-runtime": "runc"}"#;
    std::fs::write(&config, settings).unwrap();
    let flags = format!("--config-file {}", config.display());

    let mut daemon = activate(&h1, &flags);
    assert!(
        !h1.dir().join("daemon.pid").exists(),
        "no client, no daemon"
    );
    h1.import_busybox().unwrap();
    expect(&systemd, "READY=1");
    expect(&systemd, "WATCHDOG=1");
    expect(&systemd, "WATCHDOG=1");
    // The sockets of systemd are served beside those in daemon.json.
    h1.ok("DOCKER_HOST=tcp://127.0.0.1:2375 docker version");
    // A runtime that saw the socket would wait for the container to say that it is ready.
    run(&h1, "c1", "");
    assert_eq!(
        h1.sh("docker exec c1 env | grep -E 'NOTIFY|LISTEN|WATCHDOG'")
            .stdout,
        ""
    );
    let started = inspect(&h1, "c1", "{{.State.Pid}} {{.State.StartedAt}}");

    h1.ok(&format!("kill $(cat {}/daemon.pid)", h1.dir().display()));
    expect(&systemd, "STOPPING=1");
    wait_until(10, "the daemon exits with code 0", || {
        daemon.status() == Some(0)
    });
    assert!(h1.socket().exists(), "the socket is systemd's");
    std::fs::remove_file(h1.socket()).unwrap();
    let _daemon = activate(&h1, &flags);
    assert_eq!(
        inspect(&h1, "c1", "{{.State.Pid}} {{.State.StartedAt}}"),
        started
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_runtime_gets_none_of_the_daemons_descriptors() {
    if skip_on_docker("the systemd units are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let _systemd = notifications(&h1);
    let seen = h1.dir().join("seen");
    let script = format!(
        r#"case " $* " in *" create "*) ls -l /proc/self/fd >{};; esac; exec runc "$@""#,
        seen.display()
    );
    let runtime = write_script(&h1, "curious", &script);
    let _daemon = activate(&h1, &format!("--add-runtime=curious={}", runtime.display()));
    h1.import_busybox().unwrap();
    h1.ok("docker run --rm --runtime curious busybox true");
    let seen = std::fs::read_to_string(seen).unwrap();
    assert!(seen.contains("pipe:"), "{seen}");
    assert!(!seen.contains("socket:"), "{seen}");
    lab.assert_clean();
}

#[lab::test(full)]
fn refuses_to_run_beside_dockerd() {
    if skip_on_docker("the systemd units are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    h1.spawn_dockerd(&[]).unwrap();
    let other = h1.dir().join("other").display().to_string();
    let output = h1.sh(&format!(
        "{} daemon --data-root {other}/data --exec-root {other}/exec --pidfile {other}/pid -H unix://{other}/sock",
        binary().display()
    ));
    assert_eq!(output.status, 1, "{output:?}");
    let reason = "Docker's daemon runs in this network namespace (process ";
    assert!(output.stderr.contains(reason), "{output:?}");
    lab.assert_clean();
}
