//! `pontoon network expose` gives the host an address on an overlay, in every mode.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::common::background::Background;
use crate::common::etcd::Etcd;
use crate::common::mesh::{host_states, mesh};
use crate::common::{
    Shell as _, TestLab, binary, connect, eventually_eq, skip_on_docker, start_daemon, wait_until,
};

fn check(lab: TestLab) {
    let [h1, h2, neighbour] = lab.hosts();
    let network = |arguments: &str| h2.ok(&format!("{} network {arguments}", binary().display()));
    let state = || {
        h2.ok("ip -br link | grep overlay; nft list tables | grep -E 'guard|dns'; ss -Hlnu src 127.0.0.11")
    };
    h1.ok(&format!(
        "{} network create net --subnet 10.9.0.0/24",
        binary().display()
    ));
    for (last, host) in [(101, "h2"), (102, "h3")] {
        h1.ok(&format!("docker run -d --name for-{host} --network net --ip 10.9.0.{last} -l 'pontoon.allow.from=host {host}' busybox nc -ll -p 80 -e echo hello"));
    }
    let own = network("expose net");
    h1.ok(&format!("{} network expose net", binary().display()));
    wait_until(30, "the hosts reach each other", || {
        h1.sh(&format!("ping -c1 -W1 {own}")).status == 0
    });
    let works = || {
        eventually_eq(60, "hello".to_owned(), || connect(&h2, "10.9.0.101 80"));
        wait_until(20, "the host finds the name", || {
            h2.sh("busybox nslookup for-h2.net.pontoon.internal 127.0.0.11")
                .stdout
                .contains("10.9.0.101")
        });
        assert_eq!(connect(&h2, "10.9.0.102 80"), "");
        h2.ok(&format!("ip address | grep {own}/"));
    };
    works();

    let server = Background::start(&h2, "busybox nc -ll -p 99 -e echo host");
    eventually_eq(20, "host".to_owned(), || connect(&h2, "127.0.0.1 99"));
    eventually_eq(20, 0, || {
        h1.sh("docker exec for-h2 ping -c1 -W1 h2.host.internal")
            .status
    });
    let inbound = || {
        h1.sh("docker exec for-h2 nc -w1 h2.host.internal 99")
            .stdout
    };
    let forwarded = || connect(&neighbour, "10.9.0.101 80");
    neighbour.ok(&format!("ip route add 10.9.0.0/24 via {}", h2.addr));
    assert_eq!((inbound(), forwarded()), Default::default());
    assert_eq!(
        network(&format!(
            "expose net --inbound --forward {}/32",
            neighbour.addr
        )),
        own
    );
    eventually_eq(30, ("host\n".into(), "hello".into()), || {
        (inbound(), forwarded())
    });
    drop(server);
    h1.ok("! docker exec for-h2 ping -c1 -W1 h2");
    let suggested = h1.ok(&format!("{} policy suggest", binary().display()));
    assert!(
        suggested.contains("host h2 on 80") && !suggested.contains("host:"),
        "{suggested}"
    );
    assert_eq!(
        h2.ok("docker run --rm busybox sh -c 'nc -w1 10.9.0.101 80; true'"),
        ""
    );

    h2.restart_daemon().unwrap();
    works();
    h2.power_off().unwrap();
    h2.start_daemon().unwrap();
    works();
    network("hide net");
    eventually_eq(10, String::new(), state);
    lab.assert_clean();
}

#[lab::test(full)]
fn an_exposed_host_of_a_swarm_is_closed_until_it_is_opened() {
    if !skip_on_docker("expose is Pontoon's") {
        check(TestLab::swarm(&[3]));
    }
}

#[lab::test(full)]
fn in_a_mesh() {
    if !skip_on_docker("expose is Pontoon's") {
        check(mesh(&[3]));
    }
}

#[lab::test(full)]
fn with_an_external_store() {
    if skip_on_docker("expose is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let _etcd = Etcd::start(&lab.outside());
    for host in &lab.all_hosts()[..2] {
        start_daemon(
            host,
            &[
                &format!("--cluster-store=etcd://{}:2379/lab", lab.outside().addr),
                &format!("--cluster-advertise={}:2376", host.addr),
            ],
        );
        host.import_busybox().unwrap();
    }
    check(lab);
}

#[lab::test(full)]
fn a_host_that_was_removed_from_its_mesh_joins_again() {
    if skip_on_docker("expose is Pontoon's") {
        return;
    }
    let lab = mesh(&[2]);
    let [h1, h2] = lab.hosts();
    let pontoon = binary().display().to_string();
    h1.ok(&format!("{pontoon} network create net"));
    let first = h1.ok(&format!("{pontoon} network expose net"));
    h2.ok(&format!("{pontoon} network expose net"));
    h2.kill_daemon().unwrap();
    wait_until(60, "h2 is removed", || {
        h1.sh(&format!("{pontoon} mesh rm h2")).status == 0
    });
    h2.start_daemon().unwrap();
    eventually_eq(60, "h1:own h2:direct".to_owned(), || host_states(&h1));
    wait_until(60, "h2 is on the network", || {
        h2.sh(&format!("ping -c1 -W1 {first}")).status == 0
    });
    lab.assert_clean();
}

/// Gives a program a system bus and a `/run/systemd` in the script's folder, and makes it process 1 as far as `/proc` tells.
const IN_SYSTEM: &str = r#"#!/bin/sh
exec unshare --mount sh -ec '
  mkdir -p /run/dbus /run/systemd $0/bus $0/systemd
  mount --bind $0/bus /run/dbus
  mount --bind $0/systemd /run/systemd
  mount --bind $0/passwd /etc/passwd
  mount --bind /proc/$$ /proc/1
  PATH=$0:$PATH exec "$@"' "${0%/*}" "$@"
"#;
const BUS: &str = r#"<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default">
<allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"#;

/// Before 252.2, it sends a link's queries out of that link.
#[lab::test(full)]
fn names_resolve_once_an_old_systemd_resolved_runs_and_expose_asks_for_it() {
    if skip_on_docker("expose is Pontoon's") {
        return;
    }
    let systemd = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clients/systemd-247");
    if !systemd.join(".versions").exists() {
        return lab::skip("systemd-247 is missing: run scripts/setup full");
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let folder = h1.dir().join("old-system");
    std::fs::create_dir_all(&folder).unwrap();
    let (dir, systemd, pontoon) = (
        folder.display(),
        systemd.display(),
        binary().display().to_string(),
    );
    let old = |program| {
        format!(
            "#!/bin/sh\nLD_LIBRARY_PATH={systemd}/lib/systemd:$(echo {systemd}/usr/lib/*-linux-gnu) exec {systemd}/{program} \"$@\""
        )
    };
    for (name, text) in [
        ("enter", IN_SYSTEM.into()),
        (
            "daemon",
            format!("#!/bin/sh\nexec {dir}/enter {pontoon} \"$@\""),
        ),
        ("resolvectl", old("usr/bin/resolvectl")),
        ("resolved", old("lib/systemd/systemd-resolved")),
        (
            "passwd",
            "root:x:0:0::/:\nsystemd-resolve:x:996:996::/:\n".into(),
        ),
        ("bus.conf", BUS.into()),
    ] {
        std::fs::write(folder.join(name), text).unwrap();
        std::fs::set_permissions(folder.join(name), std::fs::Permissions::from_mode(0o755))
            .unwrap();
    }
    h1.spawn_pontoon(&folder.join("daemon"), &[]).unwrap();
    h1.import_busybox().unwrap();
    h1.ok(&format!("docker swarm init --advertise-addr {}", h1.addr));
    let expose = |n: u8| {
        let output = h1.sh(&format!(
            "{pontoon} network expose net{n} --ip 10.9.{n}.99 --inbound"
        ));
        assert_eq!(
            (output.status, output.stdout),
            (0, format!("10.9.{n}.99\n"))
        );
        output.stderr
    };
    for n in [1, 2] {
        h1.ok(&format!(
            "{pontoon} network create net{n} --subnet 10.9.{n}.0/24"
        ));
        h1.ok(&format!(
            "docker run -d --name web{n} --network net{n} --ip 10.9.{n}.80 busybox sleep 600"
        ));
        assert!(expose(n).contains("no systemd-resolved"));
    }

    let _bus = Background::start(
        &h1,
        &format!("{dir}/enter dbus-daemon --config-file {dir}/bus.conf"),
    );
    wait_until(20, "the bus listens", || {
        folder.join("bus/system_bus_socket").exists()
    });
    let resolved = Background::start(&h1, &format!("{dir}/enter resolved"));
    let finds = |server: &str, n: u8| {
        let ask = format!("dig +short +time=1 +tries=1 {server} web{n}.net{n}.pontoon.internal");
        eventually_eq(30, format!("10.9.{n}.80\n"), || h1.sh(&ask).stdout);
    };
    for server in ["@127.0.0.53", "@127.0.0.11", "@127.0.0.11 +tcp"] {
        finds(server, 1);
    }
    assert_eq!(expose(1), "");
    // The other link is enough.
    h1.ok(&format!("{pontoon} network hide net1"));
    finds("@127.0.0.53", 2);
    // Containers get no resolver of the host, although its ports are open to them.
    h1.ok("! docker exec web2 timeout 2 nslookup web2.net2.pontoon.internal 10.9.2.99");
    // Its socket's file stays.
    drop(resolved);
    assert!(expose(2).contains("no systemd-resolved"));
    h1.ok(&format!("{pontoon} network hide net2"));
    h1.ok("! ip route show table local | grep 127.0.0.11");
    lab.assert_clean();
}
