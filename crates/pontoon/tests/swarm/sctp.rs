//! SCTP on published ports, services' virtual IPs and the routing mesh.
//!
//! Skipped where the kernel has no SCTP sockets; `make test-all PARTS=vm` runs these tests on one that has them.

use crate::common::background::Background;
use crate::common::container::{address, pid, resolve, run};
use crate::common::http_service::{Answers, set_of};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};
use lab::Host;

const PORT: u16 = 9000;

/// Opens an SCTP socket in Perl, which has no constant for protocol 132.
const SOCKET: &str = "use Socket; socket(S,PF_INET,SOCK_STREAM,132) or die \"socket: $!\";";

fn kernel_has_sctp() -> bool {
    let has = std::process::Command::new("perl")
        .args(["-e", SOCKET])
        .status();
    let has = has.unwrap().success();
    if !has {
        lab::skip("this kernel has no SCTP sockets");
    }
    has
}

/// Starts a server in the container's network namespace. It answers each association with the client's address, the container's
/// short id and the length of the client's message.
fn start_server(host: &Host, container: &str) -> Background {
    let pid = pid(host, container);
    let script = format!(
        "{SOCKET} bind(S,sockaddr_in({PORT},INADDR_ANY)) or die $!; listen(S,99); while($from=accept(C,S)) \
         {{ ($port,$ip)=sockaddr_in($from); sysread(C,$_,9999); syswrite(C,inet_ntoa($ip).\" {} \".length.\"\\n\"); close C }}",
        &container[..12.min(container.len())]
    );
    let server = Background::start(host, &format!("nsenter -t {pid} -n perl -e '{script}'"));
    wait_until(20, "the server listens", || {
        let listening = format!("nsenter -t {pid} -n grep -q ' {PORT} ' /proc/net/sctp/eps");
        host.sh(&listening).status == 0
    });
    server
}

/// Opens associations one after the other, each from a new port, and sends a message of this many bytes on each. The timeout leaves
/// room for one retransmission of the first packet, after three seconds.
fn send_messages(
    host: &Host,
    prefix: &str,
    at: &str,
    associations: usize,
    bytes: usize,
) -> Answers {
    let script = format!(
        "for (1..{associations}) {{ {SOCKET} $SIG{{ALRM}}=sub{{}}; alarm 8; \
         connect(S,sockaddr_in({PORT},inet_aton(\"{at}\"))) && syswrite(S,\".\" x {bytes}) && sysread(S,$a,999) or $a=\"\"; alarm 0; close S; \
         print $a =~ s/ {bytes}\\n// ? \"$a\\n\" : \"FAILED\\n\" }}"
    );
    let text = host
        .sh(&format!("{prefix} perl -e '$|=1; {script}'"))
        .stdout;
    let mut answers = Answers::read(&text);
    answers.failed += associations.saturating_sub(text.lines().count());
    answers
}

#[lab::test(full)]
fn sctp_published_port_of_a_container() {
    if !kernel_has_sctp() || skip_on_docker("Docker hides the client's address") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let outside = lab.outside();
    run(&h1, "c1", &format!("-p {PORT}:{PORT}/sctp"));
    let server = start_server(&h1, "c1");
    let own = h1.addr.to_string();
    for client in [&h2, &outside] {
        for bytes in [1, 1400, 9000] {
            let answers = send_messages(client, "", &own, 3, bytes);
            assert_eq!((answers.failed, answers.servers), (0, set_of("c1")));
            assert_eq!(answers.clients, set_of(client.addr), "{bytes} bytes");
        }
    }
    // The host itself.
    let answers = send_messages(&h1, "", &own, 3, 1);
    assert_eq!((answers.failed, answers.servers), (0, set_of("c1")));
    // Another container cannot publish the same port.
    let refused = h1.sh(&format!(
        "docker run --rm -p {PORT}:{PORT}/sctp busybox true"
    ));
    let taken = "port is already allocated";
    assert!(refused.stderr.contains(taken), "{}", refused.stderr);
    drop(server);
    lab.assert_clean();
}

/// A swarm with a task of the service `web`, and a server in it, on each node.
fn lab_with_service(options: &str) -> (TestLab, Vec<Background>) {
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    hosts[0].ok("docker network create -d overlay --attachable app");
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --network app {options} busybox sleep 3600"
    ));
    wait_for_replicas(60, &hosts[0], "web", "3/3");
    let servers = hosts
        .iter()
        .map(|host| start_server(host, &task_on(host, "web")));
    let servers = servers.collect();
    (lab, servers)
}

#[lab::test(full)]
fn sctp_to_a_services_virtual_ip() {
    if !kernel_has_sctp() || skip_on_docker("the test expects Pontoon's load balancer") {
        return;
    }
    let (lab, servers) = lab_with_service("");
    let hosts = lab.all_hosts();
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        run(host, &client, "--network app");
        wait_until(30, "all tasks resolve", || {
            resolve(host, &client, "tasks.web").len() == 3
        });
        let service = resolve(host, &client, "web").pop_first().unwrap();
        let enter = format!("nsenter -t {} -n", pid(host, &client));
        let mut seen = send_messages(host, &enter, &service, 1, 1);
        assert_eq!(seen.failed, 0, "from {}", host.name);
        wait_until(60, "every task has answered", || {
            let more = send_messages(host, &enter, &service, 8, 1400);
            assert_eq!(more.failed, 0, "from {}", host.name);
            seen.clients.extend(more.clients);
            seen.servers.extend(more.servers);
            seen.servers.len() == 3
        });
        assert_eq!(seen.clients, set_of(address(host, &client, "app")));
    }
    drop(servers);
    lab.assert_clean();
}

#[lab::test(full)]
fn sctp_through_the_routing_mesh() {
    if !kernel_has_sctp() || skip_on_docker("the test expects Pontoon's load balancer") {
        return;
    }
    let (lab, servers) = lab_with_service(&format!(
        "--publish published={PORT},target={PORT},protocol=sctp"
    ));
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    for (i, host) in hosts.iter().enumerate() {
        let own = host.addr.to_string();
        for client in [&outside, &hosts[(i + 1) % hosts.len()]] {
            wait_until(60, "the node's published port answers", || {
                send_messages(client, "", &own, 3, 1).failed == 0
            });
            let mut seen = Answers::default();
            wait_until(60, "every task has answered", || {
                let more = send_messages(client, "", &own, 8, 1400);
                assert_eq!(more.failed, 0, "{} through {own}", client.name);
                seen.clients.extend(more.clients);
                seen.servers.extend(more.servers);
                seen.servers.len() == 3
            });
            assert_eq!(seen.clients, set_of(client.addr), "through {own}");
        }
        // The node itself.
        assert_eq!(
            send_messages(host, "", &own, 4, 1).failed,
            0,
            "{own} from itself"
        );
    }
    drop(servers);
    lab.assert_clean();
}
