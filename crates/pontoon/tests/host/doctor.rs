//! Each check of `pontoon doctor` finds its fault.

use lab::Host;

use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon};

/// The findings as lines, after `before` has run in a mount namespace of its own. It may end with a wrapper of the command.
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
            + "\n"
    };
    found.iter().map(line).collect()
}

#[track_caller]
fn assert_finds(host: &Host, before: &str, flags: &str, expected: &str) {
    let found = findings(host, before, flags);
    assert!(found.contains(expected), "{expected:?} is not in\n{found}");
}

#[test]
fn faults_of_the_host() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let before = h1.ok("ip -o link; nft list ruleset");
    let sound = findings(&h1, "", "");
    assert!(!sound.contains(" problem "), "{sound}");
    assert_eq!(h1.ok("ip -o link; nft list ruleset"), before);
    let dir = h1.dir().display().to_string();
    let data = format!("{dir}/data");
    let tmpfs =
        |options: &str| format!("mkdir -p {data}; mount -t tmpfs -o {options} none {data};");
    let overlay = format!("cd {dir}; mkdir -p a b; mount -t overlay -o lowerdir=a:b none {data};");
    for (before, flags, expected) in [
        ("setarch --uname-2.6", "", "kernel problem Linux 2.6"),
        ("env PATH=/none", "", "programs problem conmon is missing"),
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
    lab.assert_clean();
}

#[test]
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
