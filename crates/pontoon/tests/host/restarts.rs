//! What containers keep while the daemon is signalled or restarted.

use crate::common::container::{inspect, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker};

#[lab::test(full)]
fn a_mounted_api_socket_survives_and_requests_wait() {
    if skip_on_docker("dockerd replaces its socket") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(
        &h1,
        "proxy",
        &format!("-v {}:/api.sock", h1.socket().display()),
    );
    let socket = format!("/proc/{}/root/api.sock", pid(&h1, "proxy"));
    let ping = format!("curl -sS -m 20 --unix-socket {socket} http://localhost/_ping");
    for stop in [lab::Host::stop_daemon, lab::Host::kill_daemon] {
        stop(&h1).unwrap();
        std::thread::scope(|scope| {
            let request = scope.spawn(|| h1.ok(&ping));
            crate::common::wait_until(10, "the request waits", || {
                h1.ok("ss -xlH | awk '/docker.sock/ {print $3}'") == "1"
            });
            h1.start_daemon().unwrap();
            assert_eq!(request.join().unwrap(), "OK");
        });
    }
    assert_eq!(
        h1.ok("docker exec proxy ls -l /proc/1/fd | grep -c socket || true"),
        "0"
    );
    h1.ok("docker rm -f proxy");
    h1.stop_daemon().unwrap();
    assert!(
        !h1.socket().exists(),
        "clients wait only while a container has the socket"
    );
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn sighup_ends_neither_the_monitor_nor_the_relay_and_containers_can_get_it() {
    if skip_on_docker("the monitor is Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for runtime in ["runc", "crun"] {
        let trial = h1.sh(&format!("docker run --rm --runtime {runtime} busybox true"));
        if trial
            .stderr
            .contains("cgroups in hybrid mode not supported")
        {
            lab::skip_part("crun refuses a machine with both cgroup versions");
            continue;
        }
        assert_eq!(trial.status, 0, "{}", trial.stderr);
        run(&h1, runtime, &format!("--runtime {runtime} -p [::1]::80"));
        let monitor = h1.ok(&format!("ps -o ppid= -p {}", pid(&h1, runtime)));
        let relay = h1.ok(&format!("pgrep -P {} -f relay", h1.daemon_pid().unwrap()));
        h1.ok(&format!("kill -HUP {monitor} {relay}"));
        let blocked = h1.ok(&format!(
            "docker exec {runtime} grep -h SigBlk /proc/1/status /proc/self/status"
        ));
        assert_eq!(
            blocked,
            "SigBlk:\t0000000000000000\nSigBlk:\t0000000000000000"
        );
        h1.ok(&format!("kill -0 {monitor} {relay}"));
        assert_eq!(inspect(&h1, runtime, "{{.State.Status}}"), "running");
    }
    lab.assert_clean();
}
