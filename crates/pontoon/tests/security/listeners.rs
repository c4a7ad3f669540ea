//! Limits of the ports and sockets that the daemon listens on.

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{pid, run};
use crate::common::dns_server::dig_short;
use crate::common::mesh::{host_states, join_mesh};
use crate::common::{
    Shell as _, TestLab, skip_on_docker, start_daemon, swarm_init, swarm_join, wait_until,
};

/// Opens connections to an address and a port, sends nothing, and keeps printing how many are open.
const SILENT: &str = "
import select, socket, sys, time
sockets = [socket.create_connection((sys.argv[1], int(sys.argv[2])), 20) for _ in range(300)]
closed = select.poll()
for s in sockets: closed.register(s, select.POLLRDHUP)
for _ in range(600):
    print(len(sockets) - len(closed.poll(0)), flush=True)
    time.sleep(0.1)
";

/// Opens 300 silent connections, and waits until the listener has closed all but `limit`. `prefix`
/// is empty, or a command that enters another network namespace.
fn fill(from: &Host, prefix: &str, to: impl ToString, port: u16, limit: usize) -> Background {
    let to = to.to_string();
    let silent = Background::start(from, &format!("{prefix} python3 -c '{SILENT}' {to} {port}"));
    let what = format!("{limit} connections to port {port} are left");
    wait_until(20, &what, || {
        let output = silent.output();
        output.lines().any(|open| open == limit.to_string())
    });
    silent
}

#[lab::test(full)]
fn silent_connections_are_limited_and_others_are_served() {
    if skip_on_docker("the limits are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let ([h1, h2], outside) = (lab.hosts(), lab.outside());
    let flags = ["-H", "tcp://0.0.0.0:2375", "--metrics-addr", "0.0.0.0:9323"];
    start_daemon(&h1, &flags);
    start_daemon(&h2, &[]);
    h1.import_busybox().unwrap();
    swarm_init(&h1);
    let addr = h1.addr;
    let mut silent = Vec::new();

    // Others are served even if they share the address of the silent connections.
    silent.push(fill(&h2, "", addr, 2375, 128));
    h2.ok(&format!("docker -H tcp://{addr}:2375 version"));
    silent.push(fill(&h2, "", addr, 9323, 16));
    h2.ok(&format!("curl -sf -m 10 http://{addr}:9323/metrics"));
    silent.push(fill(&outside, "", addr, 7946, 64));
    silent.push(fill(&h2, "", addr, 2377, 128));
    swarm_join(&h2, &h1);
    wait_until(20, "h2 is a member of the gossip", || {
        let metrics = h2.ok(&format!("curl -sf -m 10 http://{addr}:9323/metrics"));
        metrics.contains("\npontoon_gossip_members 2\n")
    });

    h1.ok("docker network create net");
    run(&h1, "c1", "--network net");
    let pid = pid(&h1, "c1");
    silent.push(fill(
        &h1,
        &format!("nsenter -t {pid} -n"),
        "127.0.0.11",
        53,
        64,
    ));
    assert!(!dig_short(&h1, &pid, "+tcp c1").is_empty());
    drop(silent);
    h1.ok("docker rm -f c1");
    lab.assert_clean();
}

#[lab::test(full)]
fn silent_connections_do_not_keep_a_host_out_of_a_mesh() {
    if skip_on_docker("dockerd has no --mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let password = "a password that is long enough for a mesh";
    join_mesh(&h1, &h1, password);
    let silent = fill(&h2, "", h1.addr, 6783, 128);
    join_mesh(&h2, &h1, password);
    wait_until(20, "h2 is in the mesh", || host_states(&h1).contains("h2:"));
    drop(silent);
    lab.assert_clean();
}
