//! Containers behind a real firewalld, and behind a legacy table that `iptables` does not show.

use std::path::Path;

use lab::Host;

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::unpacked;
use crate::common::{
    Shell as _, TestLab, binary, connect, eventually_eq, is_docker, skip_on_docker, start_daemon,
    wait_until,
};
use crate::host_programs::{start_with_programs, write_script};

/// Starts a container that answers with its name on the ports 80 and 81.
fn serve(host: &Host, name: &str, options: &str) {
    run(host, name, options);
    for port in [80, 81] {
        host.ok(&format!(
            "docker exec -d {name} nc -ll -p {port} -e echo {name}"
        ));
    }
}

/// Starts the firewalld in `root` with its own D-Bus and settings, and writes `bin/firewall-cmd`.
fn start_firewalld(host: &Host, root: &Path) -> [Background; 2] {
    let root = root.display();
    let dir = host.dir().display().to_string();
    let python = format!(
        "env DBUS_SYSTEM_BUS_ADDRESS=unix:path={dir}/bus \
         PYTHONPATH={root}/usr/lib/python3/dist-packages /usr/bin/python3"
    );
    let client = format!("exec {python} {root}/usr/bin/firewall-cmd \"$@\"");
    write_script(host, "firewall-cmd", &client);
    host.ok(&format!("cp -r {root}/etc/firewalld {dir}/"));
    let bus = format!("dbus-daemon --session --nofork --address=unix:path={dir}/bus");
    let bus = Background::start_for(600, host, &bus);
    wait_until(30, "D-Bus listens", || host.dir().join("bus").exists());
    let server = format!(
        "{python} {root}/usr/sbin/firewalld --nofork --nopid --log-target console \
         --system-config {dir}/firewalld --default-config {root}/usr/lib/firewalld"
    );
    let server = Background::start_for(600, host, &server);
    eventually_eq(60, None, || {
        let state = host.sh(&format!("{dir}/bin/firewall-cmd --state"));
        (state.status != 0).then(|| state.stderr + &server.output())
    });
    [server, bus]
}

#[lab::test(full)]
fn firewalld_lets_routed_packets_reach_containers_and_keeps_runtime_rules() {
    let Some(root) = unpacked("firewalld") else {
        return;
    };
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let firewalld = start_firewalld(&h1, &root);
    let bin = h1.dir().join("bin");
    let firewall_cmd = |options: &str| h1.ok(&format!("{}/firewall-cmd {options}", bin.display()));
    let create = |mode: &str, number: u8| {
        h1.ok(&format!(
            "docker network create --subnet 10.90.{number}.0/24 \
             -o com.docker.network.bridge.gateway_mode_ipv4={mode} {mode}"
        ));
        serve(&h1, mode, &format!("--network {mode} -p 808{number}:80"));
    };
    let answers = |name: &str, to: &str| eventually_eq(180, name.to_owned(), || connect(&h2, to));
    firewall_cmd("--add-port=2377/tcp");
    start_with_programs(&h1, &bin);
    h2.ok(&format!("ip route add 10.90.0.0/16 via {}", h1.addr));
    create("nat", 1);
    let published = format!("{} 8081", h1.addr);
    if !is_docker() {
        assert_eq!(connect(&h2, &published), "");
        let warning = h1.sh("docker create -p 8081:80 busybox true").stderr;
        let (_, command) = warning.split_once("run: ").expect(&warning);
        h1.ok(&format!("export PATH={}:$PATH; {command}", bin.display()));
    }
    answers("nat", &published);

    create("routed", 2);
    create("nat-unprotected", 3);
    wait_until(120, "the daemon refuses to reload", || {
        std::fs::read_to_string(h1.log())
            .unwrap()
            .contains("would discard runtime rules")
    });
    assert!(firewall_cmd("--zone=public --list-ports").contains("2377/tcp"));
    firewall_cmd("--permanent --add-port=2377/tcp");
    answers("routed", "10.90.2.2 80");
    answers("nat-unprotected", "10.90.3.2 81");
    answers("nat", &published);
    assert_eq!(connect(&h2, "10.90.1.2 80"), "");
    eventually_eq(30, "routed".into(), || connect(&h1, "10.90.2.2 81"));
    assert_eq!(connect(&h2, "10.90.2.2 81"), "");
    assert_eq!(
        firewall_cmd("--policy docker-forwarding --list-egress-zones"),
        "docker"
    );

    firewall_cmd("--reload");
    answers("routed", "10.90.2.2 80");

    drop(firewalld);
    h1.ok("nft delete table inet firewalld");
    lab.assert_clean_except(|error| error.contains("runtime rules"));
}

#[lab::test(full)]
fn containers_pass_a_legacy_forward_chain_behind_iptables_nft() {
    if skip_on_docker("dockerd knows one back end") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    if h1
        .sh("iptables -V | grep nf_tables && iptables-legacy -S")
        .status
        != 0
    {
        return lab::skip("the machine does not have both back ends of iptables");
    }
    let restart = |flags: &[&str]| {
        h1.stop_daemon().unwrap();
        start_daemon(&h1, flags);
    };
    let doctor_complains = || {
        let found = h1.sh(&format!("{} doctor", binary().display())).stdout;
        found.contains("FORWARD of iptables-legacy drops")
    };
    let untouched = h1.ok("iptables-legacy -S");
    start_daemon(&h1, &[]);
    h1.import_busybox().unwrap();
    serve(&h1, "web", "-p 8080:80");
    assert_eq!(h1.ok("iptables-legacy -S"), untouched);

    h1.ok("iptables-legacy -P FORWARD DROP");
    restart(&[]);
    let published = || connect(&h2, &format!("{} 8080", h1.addr));
    eventually_eq(30, "web".to_owned(), published);
    assert!(!doctor_complains());

    restart(&["--firewall-accept=false"]);
    eventually_eq(30, String::new(), published);
    wait_until(30, "doctor names the chain", doctor_complains);
    lab.assert_clean();
}
