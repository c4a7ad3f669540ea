//! Encrypted networks of Pontoon's nodes and Docker's.
//!
//! Skipped on kernels without ESP, which Docker needs; `make test-all PARTS=vm` runs these tests on one that has it.

use std::time::{Duration, Instant};

use crate::common::background::Background;
use crate::common::container::{address, can_ping, pid};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{container_of, create_service, swarm};
use crate::common::swarm::replicas;
use crate::common::{Shell as _, binary, wait_until};
use engine_types::pontoon::Explanation;
use lab::Host;

/// Seconds to wait for anything: enough for an emulated machine.
const TIMEOUT: u64 = 450;

/// Sets up a key in a network namespace that nothing else uses.
fn kernel_has_esp() -> bool {
    let key = "aead 'rfc4106(gcm(aes))' 0x0102030405060708090a0b0c0d0e0f1011121314 64";
    let state = "src 127.0.0.1 dst 127.0.0.1 proto esp spi 256 mode transport";
    let line = format!("unshare -n ip xfrm state add {state} {key}");
    let output = std::process::Command::new("sh")
        .args(["-c", &line])
        .output();
    let has = output.unwrap().status.success();
    if !has {
        lab::skip("this kernel has no ESP");
    }
    has
}

/// Sends some data over TCP to a container.
fn transfer(from: &Host, client: &str, to: &Host, server: &str, at: &str) {
    to.ok(&format!(
        "docker exec -d {server} nc -ll -p 80 -e sh -c 'cat >/tmp/got'"
    ));
    let connect = format!("docker exec {client} sh -c 'nc -w 5 {at} 80 </dev/null'");
    wait_until(TIMEOUT, "the server listens", || {
        from.sh(&connect).status == 0
    });
    let send = format!("head -c 300000 /dev/zero | nc -w 30 {at} 80");
    let sent = from.sh(&format!("docker exec {client} sh -c '{send}'"));
    let mut got = String::new();
    let end = Instant::now() + Duration::from_secs(30);
    while got != "300000" && Instant::now() < end {
        got = to.ok(&format!("docker exec {server} sh -c 'wc -c </tmp/got'"));
    }
    assert_eq!(got, "300000", "from {}: {sent:?}", from.name);
}

#[lab::test(full)]
fn encrypted_networks_reach_docker_workers() {
    if kernel_has_esp() {
        let (lab, [pontoon, docker]) = swarm([Pontoon, Docker]);
        share_encrypted_network(&pontoon, &pontoon, &docker);
        lab.assert_clean();
    }
}

#[lab::test(full)]
fn encrypted_networks_reach_docker_managers() {
    if kernel_has_esp() {
        let (lab, [docker, pontoon]) = swarm([Docker, Pontoon]);
        share_encrypted_network(&docker, &pontoon, &docker);
        lab.assert_clean();
    }
}

fn share_encrypted_network(manager: &Host, pontoon: &Host, docker: &Host) {
    let capture = Background::start_for(
        1200,
        docker,
        "tcpdump -l -n -X -s 160 -i eth0 not tcp and not port 7946",
    );
    wait_until(TIMEOUT, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    manager.ok("docker network create -d overlay --opt encrypted --attachable secret");
    // Docker gives up attaching a container of its own after 20 seconds, which may be too few for an emulated machine.
    create_service(
        manager,
        "both",
        "--network secret --mode global",
        "sleep 1d",
    );
    wait_until(TIMEOUT, "both tasks run", || {
        replicas(manager, "both") == "2/2"
    });
    let (c1, c2) = (container_of(pontoon, "both"), container_of(docker, "both"));
    let (at1, at2) = (
        address(pontoon, &c1, "secret"),
        address(docker, &c2, "secret"),
    );
    wait_until(TIMEOUT, "the containers reach each other", || {
        can_ping(pontoon, &c1, &at2) && can_ping(docker, &c2, &at1)
    });
    // The longest packet, in one piece: the kernel takes 8 bytes less than a process does. The payload is SECRSECR…
    for (host, container, to, size) in [(pontoon, &c1, &at2, 1388), (docker, &c2, &at1, 1396)] {
        let mtu = host.ok(&format!(
            "docker exec {container} cat /sys/class/net/eth0/mtu"
        ));
        assert_eq!(mtu, "1424", "{}", host.name);
        let pid = pid(host, container);
        host.ok(&format!(
            "nsenter -t {pid} -n ping -c 2 -W 5 -p 53454352 -s {size} -M do {to}"
        ));
    }
    transfer(pontoon, &c1, docker, &c2, &at2);
    transfer(docker, &c2, pontoon, &c1, &at1);
    // The service's virtual IP leads to both tasks: by eBPF on our node, by IPVS on Docker's.
    let tasks = [(pontoon, &c1), (docker, &c2)];
    for (host, task) in tasks {
        host.ok(&format!("docker exec -d {task} nc -ll -p 81 -e hostname"));
    }
    for (host, task) in tasks {
        let ask = "for n in 1 2 3 4 5 6; do nc -w 3 both 81 </dev/null; done";
        wait_until(TIMEOUT, "both tasks answer at the virtual IP", || {
            let names = host.sh(&format!("docker exec {task} sh -c '{ask}'")).stdout;
            names.contains(&c1[..12]) && names.contains(&c2[..12])
        });
    }
    let seen = capture.output();
    for (from, to) in [(pontoon, docker), (docker, pontoon)] {
        let esp = format!("IP {} > {}: ESP(", from.addr, to.addr);
        assert!(seen.contains(&esp), "{seen}");
    }
    // Other networks are not encrypted.
    let vni = manager.ok("docker network inspect secret -f '{{index .Options \"com.docker.network.driver.overlay.vxlanid_list\"}}'");
    for clear in ["SECRSECR", &format!("vni {vni}\n"), "frag"] {
        assert!(!seen.contains(clear), "{clear}: {seen}");
    }
    drop(capture);
    let explain = format!("network explain --format json {c1} {at2}");
    let explanation = pontoon
        .sh(&format!("{} {explain}", binary().display()))
        .stdout;
    let explanation: Explanation = serde_json::from_str(&explanation).unwrap();
    let counted = explanation.encryption.unwrap();
    for bytes in [counted.sent_bytes, counted.received_bytes] {
        assert!((300_000..1_000_000).contains(&bytes), "{counted:?}");
    }
    for packets in [counted.sent_packets, counted.received_packets] {
        assert!((200..2000).contains(&packets), "{counted:?}");
    }
    manager.ok("docker service rm both");
    wait_until(TIMEOUT, "the processes end", || {
        pontoon.sh("ss -Hlwn | grep -q :50").status != 0
    });
    wait_until(TIMEOUT, "the kernel's keys are gone", || {
        pontoon.ok("ip xfrm state").is_empty()
    });
}
