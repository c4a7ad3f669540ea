//! In any state of the service, Docker and its other networks work as they would without it.

use std::time::{Duration, Instant};

use super::{address, answer, assert_clean, assert_refused, lab, mesh, pings, server};
use crate::common::{Shell as _, connect, eventually_eq};

const PID: &str = "systemctl show -P MainPID pontoon-mesh";
const RESTART: &str = "systemctl restart --no-block pontoon-mesh";
/// Each state has a name, the command that causes it, and the one that ends it.
pub const BROKEN_STATES: [(&str, &str, &str); 6] = [
    (
        "a mistake in the flags",
        "echo PONTOON_OPTS=--flow >/etc/pontoon-mesh/flags; systemctl restart pontoon-mesh",
        "rm /etc/pontoon-mesh/flags",
    ),
    (
        "a taken port",
        "echo PONTOON_OPTS=--metrics-addr=:22 >/etc/pontoon-mesh/flags; systemctl restart pontoon-mesh",
        "rm /etc/pontoon-mesh/flags",
    ),
    (
        "a damaged record",
        "cd /var/lib/pontoon-mesh/mesh; systemctl stop pontoon-mesh; cp -p mesh.json /good; echo { >mesh.json; systemctl start pontoon-mesh",
        "cp -p /good /var/lib/pontoon-mesh/mesh/mesh.json",
    ),
    (
        "a deleted program",
        "mv /usr/local/bin/pontoon /gone; systemctl kill --kill-who=main -s KILL pontoon-mesh",
        "mv /gone /usr/local/bin/pontoon",
    ),
    (
        "a frozen program",
        "systemctl kill --kill-who=main -s STOP pontoon-mesh",
        "true",
    ),
    (
        "a service that the user has stopped",
        "systemctl stop pontoon-mesh.socket pontoon-mesh",
        "systemctl start pontoon-mesh",
    ),
];
const FULL_DISK: (&str, &str, &str) = (
    "a full disk",
    "systemctl stop pontoon-mesh; cd /var/lib; cp -a pontoon-mesh /copy; mount -t tmpfs -o size=32m,mode=700 disk pontoon-mesh
     cp -aT /copy pontoon-mesh; cat /dev/zero >pontoon-mesh/filler; systemctl start pontoon-mesh",
    "rm /var/lib/pontoon-mesh/filler",
);

#[lab::test(full, busy)]
fn docker_starts_in_each_broken_state_and_the_meshs_containers_follow() {
    let Some(lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [mut m1] = mesh([&h1]);
    h1.ok(&server("plain", "--restart always -p 8080:80"));
    h1.ok(&server("member", "--restart always --network net"));
    h1.ok(&server("stopped", "--restart unless-stopped --network net"));
    h1.ok(&server("manual", "--network net"));
    h1.ok("docker stop stopped manual");
    h1.ok("docker run -d --stop-signal KILL --name sidecar --restart always --network container:member busybox sleep 1d");
    for (number, (state, cause, end)) in BROKEN_STATES.into_iter().chain([FULL_DISK]).enumerate() {
        println!("--- {state}");
        let before = m1.ok(PID);
        m1.sh(cause);
        if number == 0 {
            m1.reboot();
            m1.use_socket("/run/docker.sock");
            assert_refused(&m1, "docker start manual", "journalctl -u pontoon-mesh");
            assert_refused(&m1, "pontoon doctor", "pontoon-mesh");
        }
        let began = Instant::now();
        m1.ok("systemctl reset-failed docker; systemctl restart docker && docker ps");
        // Docker's own retries would take 15 s for each call.
        let took = began.elapsed();
        assert!(took < Duration::from_secs(45), "{state}: {took:?}");
        eventually_eq(10, "plain".to_owned(), || {
            connect(&lab.outside(), &format!("{} 8080", h1.addr))
        });
        // The frozen program has been replaced by now.
        assert_ne!(m1.ok(PID), before, "{state}");
        if state == FULL_DISK.0 {
            m1.ok("! echo >/var/lib/pontoon-mesh/more");
        } else if end != "true" {
            assert_eq!(h1.ok("docker ps --format {{.Names}}"), "plain", "{state}");
        }
        m1.ok(end);
        eventually_eq(60, "member\nplain\nsidecar".to_owned(), || {
            h1.ok("docker ps --format {{.Names}} | sort")
        });
    }
    // Calls wait for a restart, and start a service whose socket is active.
    for command in [RESTART, "systemctl stop pontoon-mesh"] {
        m1.ok(&format!("{command}; while test ! -L /run/docker/plugins/pontoon-mesh.sock; do sleep 0.01; done; docker restart manual"));
        eventually_eq(10, "member".to_owned(), || {
            answer(&h1, "manual", "member 80")
        });
    }
    assert_clean(lab, &[&m1]);
}

#[lab::test(full, busy)]
fn no_packet_is_lost_while_a_frozen_program_is_replaced() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    h1.ok(&server("client", "--network net"));
    h2.ok(&server("db", "--network net"));
    let monitor = pings(&m1, "client", &address(&h2, "db"));
    let before = m2.ok(PID);
    m2.ok(&format!("kill -STOP {before}"));
    m2.ok(&format!(
        "timeout 30 tail --pid {before} -f /dev/null && systemctl start pontoon-mesh"
    ));
    assert_eq!(answer(&h1, "client", "db 80"), "db");
    assert_eq!(monitor.lost(), [""; 0]);
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_host_leaves_in_each_broken_state() {
    let Some(lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [m1] = mesh([&h1]);
    h1.ok("docker network create local");
    h1.ok(&server("neighbour", "--network local"));
    h1.ok(&server("db", "--network local -l pontoon.allow.from=none"));
    for (state, cause, _) in BROKEN_STATES.into_iter().chain([FULL_DISK]) {
        println!("--- {state}");
        m1.ok(&format!("pontoon network ls | grep net || {{ pontoon mesh add {} && pontoon network create net; }}", h1.addr));
        h1.ok("docker network connect net db");
        eventually_eq(10, String::new(), || answer(&h1, "neighbour", "db 80"));
        m1.sh(cause);
        assert_refused(&m1, "pontoon mesh leave", "on the mesh: db");
        m1.ok("pontoon mesh leave --force 2>&1 | tee /dev/stderr | grep 'lost their networks of the mesh: db'");
        assert_eq!(answer(&h1, "neighbour", "db 80"), "db", "{state}");
        assert_eq!(answer(&h1, "db", "neighbour 80"), "neighbour", "{state}");
        if state == FULL_DISK.0 {
            m1.ok("umount /var/lib/pontoon-mesh && rm -r /var/lib/pontoon-mesh");
        }
        let left = "docker network ls | grep pontoon; find /etc /run /var/lib /usr/local -xdev -name '*pontoon*'; pgrep -l pontoon; true";
        assert_eq!(m1.ok(left), "", "{state}");
    }
    m1.ok(&format!(
        "pontoon mesh add {} && touch /etc/pontoon-mesh/notes",
        h1.addr
    ));
    m1.ok("systemctl mask --now docker.socket docker && pontoon mesh leave");
    assert_eq!(
        m1.ok("find /etc /var/lib -path '*pontoon*' -type f"),
        "/etc/pontoon-mesh/notes"
    );
    m1.ok(
        "systemctl unmask docker.socket docker && systemctl reset-failed && systemctl start docker",
    );
    assert_clean(lab, &[&m1]);
}

#[lab::test(full, busy)]
fn a_project_keeps_its_own_names_and_subnets() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    h2.ok(&server("stranger", "--network net --network-alias db"));
    // Docker asks its networks in the order of their names.
    for (project, expected) in [("blog", "blog-db"), ("wiki", "stranger")] {
        h1.ok(&format!("docker network create {project}"));
        let options = format!("--restart always --network {project}");
        h1.ok(&server(
            &format!("{project}-db"),
            &format!("{options} --network-alias db"),
        ));
        h1.ok(&server(project, &format!("{options} --network net")));
        eventually_eq(20, "stranger".to_owned(), || {
            answer(&h1, project, "db.net 80")
        });
        assert_eq!(answer(&h1, project, "db 80"), expected);
        let clash = format!("networks {project} and net, and {project} gets");
        m1.ok(&format!("pontoon doctor | grep '{clash}'"));
        m1.ok(&format!(
            "pontoon network explain {project} db | grep '{clash}'"
        ));
    }
    // The very first lookup counts, also at a boot, and while the service is away.
    h1.ok("docker run -d --stop-signal KILL --restart always --name eager --network blog --network net busybox sh -c 'while :; do nc -w1 db 80; sleep 0.1; done'");
    for command in [
        "restart docker",
        "restart pontoon-mesh",
        "stop pontoon-mesh",
    ] {
        m1.ok(&format!("systemctl {command}; sleep 2"));
        assert_eq!(h1.ok("docker logs eager 2>/dev/null | sort -u"), "blog-db");
    }
    m1.ok("systemctl start pontoon-mesh; docker rm -f eager blog-db");
    eventually_eq(10, "stranger".to_owned(), || answer(&h1, "blog", "db 80"));

    m2.ok("pontoon network create picky --opt pontoon.prefer-healthy=true");
    for name in ["one", "two"] {
        h2.ok(&server(name, "--network name=picky,alias=web"));
    }
    h1.ok("docker network connect picky blog");
    for (command, count) in [("pause", "1"), ("unpause", "2")] {
        h2.ok(&format!("docker {command} one"));
        eventually_eq(10, count.to_owned(), || {
            h1.sh("docker exec blog nslookup -type=a web 127.0.0.11 | grep -c '^Name'")
                .stdout
                .trim()
                .to_owned()
        });
    }

    let subnet = "docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}' next";
    let next = format!(
        "docker network create next >/dev/null && {subnet} && docker network rm next >/dev/null"
    );
    let contested = h1.ok(&next);
    m2.ok(&format!(
        "pontoon network create fixed --subnet {contested}"
    ));
    assert_ne!(h1.ok(&next), contested);
    m2.ok("pontoon network rm fixed");
    eventually_eq(10, contested, || h1.ok(&next));

    // With nftables, Docker 29 forms no swarm.
    if h1.ok("docker info").contains("Firewall Backend: nftables") {
        return assert_clean(lab, &[&m1, &m2]);
    }
    m1.ok(&format!("docker swarm init --advertise-addr {}", h1.addr));
    assert_refused(&m1, "pontoon doctor", "Docker is in a swarm");
    // Docker forgets the names on its own networks when it leaves a swarm.
    m1.ok("docker swarm leave --force && pontoon doctor && systemctl reset-failed && systemctl restart docker");
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_copy_of_a_container_keeps_its_mac_address_and_all_are_reached() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    // Without multicast, no announcement of a container reaches the other host.
    m1.ok("pontoon network rm net && pontoon network create net --opt pontoon.multicast=false");
    h2.ok(&server("client", "--network net"));
    h1.ok(&server("web", "--network net"));
    eventually_eq(20, "web".to_owned(), || answer(&h2, "client", "web 80"));
    let first = address(&h1, "web");
    let mac = h1.ok("docker inspect -f {{.NetworkSettings.Networks.net.MacAddress}} web");
    let copy = server("copy", &format!("--network name=net,mac-address={mac}"));
    assert_refused(&m1, &copy, "has the MAC address");
    h1.ok("docker rm -f web copy");
    h1.ok(&server("job", "--network net"));
    assert_eq!(address(&h1, "job"), first);
    h1.ok(&copy);
    let cached = format!("docker exec client grep '^{first} ' /proc/net/arp | grep -c {mac}");
    eventually_eq(5, "0".to_owned(), || {
        h2.sh(&cached).stdout.trim().to_owned()
    });
    for name in ["job", "copy"] {
        eventually_eq(5, name.to_owned(), || {
            answer(&h2, "client", &format!("{name} 80"))
        });
    }
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn no_label_opens_anything_at_a_boot_or_without_its_image() {
    let Some(lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [m1] = mesh([&h1]);
    h1.ok(&server(
        "db",
        "--restart always --network net -l 'pontoon.allow.from=label team=shop on 80'",
    ));
    h1.ok("docker commit -c 'LABEL team=shop' $(docker create busybox true) shop");
    h1.ok(&server("liar", "--network net").replace("busybox", "shop"));
    assert_refused(
        &m1,
        "pontoon network explain liar db 80",
        "its image has the same one",
    );
    m1.ok("docker stop liar && docker rmi -f shop && systemctl restart pontoon-mesh && docker start liar");
    assert_eq!(answer(&h1, "liar", "db 80"), "");

    // Only a container that has run elsewhere can come to the mesh at a boot.
    m1.ok("docker run -d --restart always --name sink -p 8080:80 --stop-signal KILL busybox nc -ll -p 80 -e sh -c 'echo reached >>/log'");
    h1.ok(&format!(
        "docker run -d --restart always --name limited --stop-signal KILL -l pontoon.allow.to=none busybox \
         sh -c 'while :; do ip link show mesh0 && nc -w1 {} 8080; sleep 0.02; done'",
        h1.addr
    ));
    m1.ok("docker stop limited && docker network connect net limited && systemctl restart docker");
    // It does not start, or it is cut off.
    m1.ok("sleep 3; docker exec sink test ! -e /log");
    h1.ok("docker rm -f limited");
    assert_clean(lab, &[&m1]);
}

#[lab::test(full, busy)]
fn a_container_keeps_its_network_after_a_refusal_and_after_a_prune() {
    let Some(lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [m1] = mesh([&h1]);
    m1.ok("pontoon network create fixed --subnet 10.77.0.0/24 --ip-range 10.77.0.0/25");
    h1.ok(&server("first", "--network fixed --ip 10.77.0.200"));
    let aliases = |name: &str| {
        format!(
            "docker inspect -f '{{{{range .NetworkSettings.Networks}}}}{{{{.Aliases}}}}{{{{end}}}}' {name}"
        )
    };
    for (name, option, reason) in [
        ("twin", "--ip 10.77.0.200", "in use"),
        ("limited", "-l pontoon.allow.to=none", "cannot be enforced"),
    ] {
        assert_refused(
            &m1,
            &server(
                name,
                &format!("--network fixed --network-alias kept {option}"),
            ),
            reason,
        );
        eventually_eq(10, "[kept]".to_owned(), || h1.ok(&aliases(name)));
        assert_refused(&m1, &format!("docker start {name}"), reason);
    }
    h1.ok("docker rm -f first limited && docker start twin");

    h1.ok(&server(
        "member",
        "--restart always --network net --network-alias kept",
    ));
    let (_, cause, end) = BROKEN_STATES[0];
    m1.sh(cause);
    m1.ok("systemctl restart docker && docker network prune -f | grep -x net");
    m1.ok(end);
    eventually_eq(120, "member".to_owned(), || {
        answer(&h1, "member", "kept 80")
    });
    assert_clean(lab, &[&m1]);
}
