//! `docker network create -d overlay --opt encrypted`

use lab::Host;

use crate::common::background::{Background, PingMonitor, whole_capture};
use crate::common::container::{address, can_ping, inspect, pid, run};
use crate::common::{Shell as _, TestLab, answer_limit, skip_on_docker, wait_until};

/// The process that encrypts the host's packets.
pub fn tunnel_process(host: &Host) -> Option<String> {
    let sockets = host.ok("ss -Hlunp 'sport = :4500'");
    let (_, rest) = sockets.split_once("pid=")?;
    Some(rest.split(',').next()?.to_owned())
}

/// A ping from inside a container with the host's own program, which has more options.
fn ping(host: &Host, container: &str, options: &str) -> bool {
    let pid = pid(host, container);
    let seconds = answer_limit(1);
    host.sh(&format!(
        "nsenter -t {pid} -n ping -c 1 -W {seconds} {options}"
    ))
    .status
        == 0
}

#[lab::test(quick, other_paths)]
fn encrypted_networks_send_and_accept_nothing_in_the_clear() {
    if skip_on_docker("it tests Pontoon's tunnel process") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    // h2 is behind a NAT, which changes its port and lets nobody in.
    h2.ok("nft 'add table ip nat_box; \
           add chain ip nat_box out { type nat hook postrouting priority 100; }; \
           add rule ip nat_box out oifname eth0 udp sport 4500 masquerade to :40000-50000; \
           add chain ip nat_box in { type filter hook input priority 0; }; \
           add rule ip nat_box in iifname eth0 udp dport 4500 ct state new drop'");
    let capture = Background::start(h2, "tcpdump -l -n -X -i eth0 not tcp");
    wait_until(5, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    h1.ok("docker network create -d overlay --opt encrypted --attachable secret");
    run(h1, "c1", "--network secret");
    run(h2, "c2", "--network secret");
    wait_until(20, "c1 reaches c2", || can_ping(h1, "c1", "c2"));
    wait_until(20, "c2 reaches c1", || can_ping(h2, "c2", "c1"));

    // The payload is SECRSECR…; the longest packet leaves the hosts in one piece.
    let c2 = address(h2, "c2", "secret");
    assert!(ping(h1, "c1", &format!("-p 53454352 -s 1380 -M do {c2}")));
    assert!(!ping(h1, "c1", &format!("-s 1381 -M do {c2}")));
    let seen = whole_capture(&capture, h1, h2);
    assert!(seen.contains(".4500: ") && !seen.contains("frag"), "{seen}");
    // The ingress network is in the clear.
    let vni = h1.ok("docker network inspect secret -f '{{index .Options \"com.docker.network.driver.overlay.vxlanid_list\"}}'");
    let in_the_clear = format!("vni {vni}");
    assert!(
        !seen.contains("SECRSECR") && !seen.contains(&in_the_clear),
        "{seen}"
    );

    // Somebody on the underlay sends VXLAN packets for the network.
    let mac = inspect(h2, "c2", "{{.NetworkSettings.Networks.secret.MacAddress}}");
    let c2_pid = pid(h2, "c2");
    let inside = Background::start(h2, &format!("nsenter -t {c2_pid} -n tcpdump -l -n -i any"));
    wait_until(5, "tcpdump captures", || {
        inside.output().contains("listening")
    });
    let (h1_address, h2_address) = (h1.addr, h2.addr);
    h1.ok(&format!(
        "ip link add evil type vxlan id {vni} dstport 4789 local {h1_address} dev eth0 &&
         ip link set evil up && bridge fdb append {mac} dev evil dst {h2_address} &&
         ip route add {c2}/32 dev evil src {h1_address} &&
         ip neigh replace {c2} lladdr {mac} dev evil && (ping -c 2 -i 0.2 -W 1 {c2} || true) &&
         ip link del evil"
    ));
    wait_until(10, "the packets have been sent", || {
        capture.output().contains(&in_the_clear)
    });
    assert!(ping(h1, "c1", &c2));
    wait_until(5, "tcpdump prints the ping", || {
        inside.output().contains("ICMP echo")
    });
    let seen = inside.output();
    assert!(!seen.contains(&h1.addr.to_string()), "{seen}");
    drop((inside, capture));

    // The daemon's restart interrupts nothing, and the process is started again when it ends.
    let monitor = PingMonitor::start(h1, "c1", &c2);
    let process = tunnel_process(h1).unwrap();
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    assert_eq!(monitor.lost(), Vec::<String>::new());
    assert_eq!(tunnel_process(h1), Some(process.clone()));
    h1.ok(&format!("kill {process}"));
    wait_until(20, "there is another process", || {
        tunnel_process(h1).is_some_and(|next| next != process)
    });
    wait_until(10, "the containers reach each other again", || {
        can_ping(h1, "c1", &c2)
    });

    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c2");
    wait_until(10, "the process ends", || tunnel_process(h1).is_none());
    lab.assert_clean();
}
