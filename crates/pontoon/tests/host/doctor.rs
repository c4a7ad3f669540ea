//! Each check of `pontoon doctor` finds its fault.

use lab::Host;

use crate::common::container::run;
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon};

/// Returns each finding and its advice as two lines, after `before` has run in a mount namespace of
/// its own. `before` may end with a wrapper of the command.
fn findings(host: &Host, before: &str, flags: &str) -> String {
    let (program, data) = (binary(), host.dir().join("data"));
    let line = format!(
        "{before} {} doctor --format json -- --data-root {} {flags}",
        program.display(),
        data.display()
    );
    let output = host
        .exec(&["unshare", "--mount", "sh", "-ec", &line])
        .unwrap();
    let found: Vec<serde_json::Value> =
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(
        output.status == 1,
        found.iter().any(|f| f["State"] == "problem"),
        "{output:?}"
    );
    assert!(
        found
            .iter()
            .all(|f| (f["State"] == "ok") == (f["Advice"] == "")),
        "{output:?}"
    );
    let line = |f: &serde_json::Value| {
        ["Check", "State", "Text"]
            .map(|key| f[key].as_str().unwrap())
            .join(" ")
            + "\n  "
            + f["Advice"].as_str().unwrap()
            + "\n"
    };
    found.iter().map(line).collect()
}

#[track_caller]
fn assert_finds(host: &Host, before: &str, flags: &str, expected: &str) {
    let found = findings(host, before, flags);
    assert!(found.contains(expected), "{expected:?} is not in\n{found}");
}

#[lab::test(full)]
fn faults_of_the_host() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let before = h1.ok("ip -o link; nft list ruleset");
    // The kernel's features count, not its number.
    let sound = findings(&h1, "setarch --uname-2.6", "");
    assert!(!sound.contains(" problem "), "{sound}");
    assert_eq!(h1.ok("ip -o link; nft list ruleset"), before);
    let dir = h1.dir().display().to_string();
    let data = format!("{dir}/data");
    let tmpfs =
        |options: &str| format!("mkdir -p {data}; mount -t tmpfs -o {options} none {data};");
    let overlay = format!("cd {dir}; mkdir -p a b; mount -t overlay -o lowerdir=a:b none {data};");
    let program = |name: &str, text: &str, mode: &str| {
        format!(
            "cd $(mktemp -dp {dir}); printf '{text}' >{name}; chmod {mode} {name}; PATH=$PWD:$PATH"
        )
    };
    let dockers = |settings: &str| {
        format!(
            "mount -t tmpfs none /etc; mkdir /etc/docker; echo '{settings}' >/etc/docker/daemon.json;"
        )
    };
    // With --data-root, the file could not have one.
    let root = dockers(&format!(
        r#"{{"data-root": "{dir}/old", "storage-driver": "overlay2"}}"#
    ));
    let line = format!(
        "mkdir -p {dir}/old/image; {root} {} doctor",
        binary().display()
    );
    let found = h1
        .exec(&["unshare", "--mount", "sh", "-ec", &line])
        .unwrap()
        .stdout;
    assert!(
        found.contains("is left to Docker") && found.contains("keep Docker's settings"),
        "{found}"
    );
    assert!(!found.contains("to do: remove"), "{found}");
    assert!(
        sound.contains("daemon warning it has not run yet"),
        "{sound}"
    );
    for (before, flags, expected) in [
        (
            "mount -t tmpfs none /dev/net;",
            "",
            "kernel warning /dev/net/tun is missing",
        ),
        ("env PATH=/none", "", "programs problem runc is missing"),
        (
            "mount -t tmpfs none /sys/fs/cgroup;",
            "",
            "cgroups problem none are mounted",
        ),
        (
            "mount -t tmpfs none /sys/fs; mkdir /sys/fs/selinux; echo 1 >/sys/fs/selinux/enforce;",
            "",
            "security warning this host enforces SELinux",
        ),
        (
            "NO_FAKE_STAT=1 faketime -f -3y",
            "",
            "clock problem it is 26",
        ),
        (&tmpfs("size=9m"), "", "disk problem"),
        (&tmpfs("size=2g,nr_inodes=99"), "", "MB free, but only"),
        (&tmpfs("size=2g,ro"), "", "data: Read-only file system"),
        (
            &tmpfs("size=4k"),
            &format!("--exec-root {data}/run"),
            "data/run has 0 MB free",
        ),
        (
            &format!("ln -s unmounted {dir}/link;"),
            &format!("--exec-root {dir}/link"),
            "link: No such file",
        ),
        (&program("runc", "", "755"), "", "problem runc is broken"),
        (
            &program("runc", "#!/bin/sh\necho crun version 1.21", "755"),
            "",
            "the host (CVE-2026-47766)",
        ),
        (
            &program("runc", "#!/bin/sh\necho runc version 1.3.2", "755"),
            "",
            "the host (CVE-2025-31133, CVE-2025-52565, CVE-2025-52881)\n  install Pontoon from",
        ),
        (&program("runc", "x", "644"), "", "Permission denied"),
        (
            &program("runc", "#!/bin/sh\necho no libseccomp >&2; exit 127", "755"),
            "",
            "runc --version: no libseccomp\n  install runc again",
        ),
        (
            &dockers(r#"{"userns-remap": "default"}"#),
            "",
            "if Docker needs its file as it is",
        ),
        (&overlay, "", "is on overlayfs"),
        (
            &format!("{} echo {{}} >{data}/migration.json;", tmpfs("size=2g")),
            "",
            "engines problem a move between",
        ),
        (
            &format!("echo '{{\"mut\": 1}}' >{dir}/f;"),
            &format!("--config-file {dir}/f"),
            "settings problem",
        ),
        (
            "",
            "--live-restore",
            "settings warning --live-restore has no effect",
        ),
        ("iptables -P FORWARD DROP;", "", "firewall ok"),
        (
            "",
            "--firewall-accept=false",
            "firewall problem iptables' chain FORWARD",
        ),
        (
            "nft 'add table inet t; add chain inet t c { type filter hook forward priority 0; policy drop; }';",
            "",
            "firewall warning the nftables chain inet t c",
        ),
    ] {
        assert_finds(&h1, before, flags, expected);
    }
    h1.spawn_dockerd(&[]).unwrap();
    assert_finds(&h1, "", "", "engines problem Docker's daemon runs");
    h1.stop_daemon().unwrap();
    assert_finds(&h1, "", "", "link docker0, rules in iptables' table filter");
    lab.without(&h1).assert_clean();
}

/// Waits until there is no problem, and no warning about the daemon's state.
#[track_caller]
fn assert_sound(host: &Host) {
    let alarms = [" problem ", "routing warning", "swarm warning"];
    eventually_eq(20, String::new(), || {
        let found = findings(host, "", "");
        let is_alarm = |line: &&str| alarms.iter().any(|alarm| line.contains(alarm));
        found.lines().filter(is_alarm).collect()
    });
}

#[lab::test(full)]
fn faults_of_the_mesh_s_password_file() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let file = h1.dir().join("password");
    let flags = format!("--mesh {} --mesh-password-file {}", h1.addr, file.display());
    assert_finds(&h1, "", &flags, "No such file");
    for (text, expected) in [
        ("\n", "it is empty"),
        ("\u{feff}a long password", "byte order mark"),
        ("a long password", "chmod 600"),
    ] {
        std::fs::write(&file, text).unwrap();
        assert_finds(&h1, "", &flags, expected);
    }
    let sound = findings(&h1, &format!("chmod 600 {};", file.display()), &flags);
    assert!(!sound.contains("--mesh-password-file"), "{sound}");
    lab.assert_clean();
}

#[lab::test(full)]
fn faults_of_forwarding_and_routes() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    // With this flag, the daemon does not turn forwarding on again.
    let lab = TestLab::with_flags(&[1], &["--ip-forward=false", "--bip=172.17.0.1/16"]);
    let [h1] = lab.hosts();
    h1.ok(
        "set -e; sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        docker network create --subnet 10.7.0.0/24 --ipv6 --subnet fd07::/64 app
        docker network create --ipv6 --subnet fd08::/64 empty
        ip link add vpn up type veth peer name far; ip link set far up
        ip rule add lookup 52; ip route add 10.0.0.0/8 dev vpn; ip route add 172.16.0.0/12 dev vpn",
    );
    run(&h1, "web", "--network app");
    assert_sound(&h1);
    for key in [
        "net.ipv4.ip_forward",
        "net.ipv6.conf.all.forwarding",
        "net/ipv4/conf/docker0/forwarding",
    ] {
        h1.ok(&format!("sysctl -w {key}=0"));
        assert_finds(&h1, "", "", &format!("routing problem {key} is 0"));
        h1.ok(&format!("sysctl -w {key}=1"));
    }
    for (route, expected) in [
        ("10.7.0.0/25 dev vpn", "problem the route to 10.7.0.0/25"),
        ("10.0.0.0/8 dev vpn table 52", "vpn in table 52 hides br-"),
        ("fd07::/80 dev vpn", "problem the route to fd07::/80"),
        ("blackhole 10.7.0.2", "problem a route drops packets"),
        ("172.17.0.0/24 dev vpn", "warning the route to 172.17.0.0"),
    ] {
        h1.ok(&format!("ip route add {route}"));
        assert_finds(&h1, "", "", expected);
        h1.ok(&format!("ip route del {route}"));
    }
    h1.ok("sysctl -w net.ipv4.conf.all.ignore_routes_with_linkdown=1");
    assert_sound(&h1);
    lab.assert_clean();
}

#[lab::test(full)]
fn faults_of_the_daemon_and_its_databases() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    start_daemon(&h1, &[]);
    crate::common::swarm_init(&h1);
    h1.ok("tar c -T /dev/null | docker import - needle");
    assert_sound(&h1);

    // The files of a killed daemon need a repair, which is no damage, and is left to the daemon.
    h1.kill_daemon().unwrap();
    let data = h1.dir().join("data");
    let sums = format!("find {} -type f -exec cksum {{}} +", data.display());
    let before = h1.ok(&sums);
    let found = findings(&h1, "", "");
    assert!(
        found.contains("daemon problem it is stopped\n  systemctl start"),
        "{found}"
    );
    assert_eq!(found.matches("is intact").count(), 5, "{found}");
    assert_eq!(h1.ok(&sums), before);

    h1.start_daemon().unwrap();
    assert_sound(&h1);
    h1.stop_daemon().unwrap();
    let check_damage = |name: &str, damage: fn(&mut Vec<u8>)| {
        let file = data.join(name);
        let intact = std::fs::read(&file).unwrap();
        let mut damaged = intact.clone();
        damage(&mut damaged);
        std::fs::write(&file, &damaged).unwrap();
        assert_finds(&h1, "", "", &format!("{name} is damaged"));
        assert!(std::fs::read(&file).unwrap() == damaged);
        std::fs::write(&file, intact).unwrap();
    };
    check_damage("engine.redb", |bytes| {
        for at in 0..bytes.len() {
            if bytes[at..].starts_with(b"needle") {
                bytes[at] = b'N';
            }
        }
    });
    check_damage("network/networks.redb", |bytes| bytes.truncate(8192));
    check_damage("engine.redb", Vec::clear);
    check_damage("swarm/raft/store.redb", |bytes| bytes[4096..].fill(0));

    let tasks = data.join("swarm/worker/tasks.db");
    std::fs::write(&tasks, [7; 8192]).unwrap();
    h1.start_daemon().unwrap();
    assert_finds(&h1, "", "", "swarm problem this node cannot take part");
    assert_finds(&h1, "", "", "stop the daemon, move this file away");
    h1.stop_daemon().unwrap();
    std::fs::remove_file(tasks).unwrap();
    h1.start_daemon().unwrap();
    assert_sound(&h1);

    h1.ok("docker swarm update --autolock");
    let key = data.join("swarm/certificates/swarm-node.key");
    eventually_eq(20, true, || {
        std::fs::read_to_string(&key).unwrap().contains("ENCRYPTED")
    });
    h1.restart_daemon().unwrap();
    assert_finds(
        &h1,
        "",
        "",
        "problem this manager is locked\n  docker swarm unlock",
    );
    lab.without(&h1)
        .assert_clean_except(|line| line.contains("tasks.db"));
}

#[lab::test(full)]
fn manager_without_a_quorum() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    crate::common::swarm_init(&h1);
    crate::common::swarm::swarm_join_as("manager", &h2, &h1);
    assert_sound(&h2);
    h1.kill_daemon().unwrap();
    eventually_eq(40, true, || findings(&h2, "", "").contains("swarm problem"));
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn faults_between_nodes() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [manager, worker] = lab.hosts();
    for host in [&manager, &worker] {
        start_daemon(host, &[]);
    }
    crate::common::swarm_init(&manager);
    crate::common::swarm_join(&worker, &manager);
    let nodes = |host| {
        findings(host, "", "")
            .lines()
            .filter(|line| line.starts_with("nodes"))
            .collect::<Vec<_>>()
            .join("\n")
    };
    for host in [&manager, &worker] {
        eventually_eq(20, true, || {
            host.ok(&format!(
                "curl -s --unix-socket {} http://d/pontoon/tunnels",
                host.socket().display()
            ))
            .contains("true")
        });
        assert_eq!(
            nodes(host),
            "nodes ok all other nodes (1) answer, also to packets of 1500 bytes"
        );
    }
    manager.ok("nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }
        add rule inet t c udp dport 4789 drop; add rule inet t c tcp dport { 2377, 7946 } ct state new drop
        add rule inet t c icmp type echo-request meta length > 1400 drop'");
    let at = manager.addr;
    assert_eq!(
        nodes(&worker),
        format!(
            "nodes problem {at} does not answer through the VXLAN tunnel\n\
             nodes problem cannot connect to {at}:2377: no answer\n\
             nodes problem cannot connect to {at}:7946: no answer\n\
             nodes warning the path MTU to {at} is about 1400"
        )
    );
    lab.assert_clean();
}
