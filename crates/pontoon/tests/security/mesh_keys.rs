//! A mesh's password and packet keys.

use std::collections::BTreeSet;

use lab::Host;
use serde_json::json;

use crate::common::background::Background;
use crate::common::mesh::{PASSWORD, host_states, mesh_flags, mesh_hosts};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

fn start(host: &Host, program: &std::path::Path, flags: &[String]) -> anyhow::Result<()> {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    host.spawn_pontoon(program, &flags)
}

/// A field of the row of `pontoon mesh ls` for another host.
fn field(host: &Host, other: &Host, name: &str) -> String {
    let mut rows = mesh_hosts(host).into_iter();
    let row = rows.find(|row| row["Name"] == *other.name);
    row.map_or(String::new(), |row| row[name].as_str().unwrap().into())
}

/// Fifty pings a second through the tunnel.
struct Pings(Background);

impl Pings {
    fn start(from: &Host, to: &Host) -> Self {
        let line = format!("ping -n -i 0.02 {}", field(from, to, "Address"));
        Self(Background::start(from, &line))
    }

    fn answered(&self) -> BTreeSet<usize> {
        let output = self.0.output();
        let answers = output.lines().filter(|line| line.contains("bytes from"));
        let number = |line: &str| {
            line.split("icmp_seq=")
                .nth(1)?
                .split(' ')
                .next()?
                .parse()
                .ok()
        };
        answers.filter_map(number).collect()
    }

    /// Checks that all pings up to now, and some more, are answered.
    fn assert_none_lost(&self, when: &str) {
        let last = self.answered().last().unwrap_or(&0) + 25;
        eventually_eq(10, (when, Vec::new()), || {
            let answered = self.answered();
            (when, (1..=last).filter(|n| !answered.contains(n)).collect())
        });
    }
}

#[lab::test(full)]
fn no_packet_is_lost_while_daemons_stop_or_are_upgraded() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let hosts @ [h1, h2, h3] = &lab.hosts();
    // h2 and h3 reach each other only through h1, and h3 is behind a NAT.
    h3.ok(&format!(
        "nft 'add table ip box; add chain ip box out {{ type nat hook postrouting priority 100; }}; \
         add rule ip box out oifname eth0 udp sport 6783 masquerade to :40000-50000; \
         add chain ip box in {{ type filter hook input priority 0; }}; \
         add rule ip box in ip saddr {} drop; add rule ip box in iifname eth0 ct state new drop'",
        h2.addr
    ));
    let program = h1.dir().join("program");
    let install = |file: &std::path::Path| {
        let (program, file) = (program.display(), file.display());
        h1.ok(&format!(
            "printf '#!/bin/sh\\nexec {file} \"$@\"\\n' >{program} && chmod +x {program}"
        ));
    };
    install(&binary());
    for host in hosts {
        start(host, &program, &mesh_flags(host, h1, PASSWORD)).unwrap();
    }
    eventually_eq(30, "h1:direct h2:own h3:relayed".into(), || host_states(h2));
    eventually_eq(30, "h1:direct h2:relayed h3:own".into(), || host_states(h3));
    eventually_eq(30, "h1:own h2:direct h3:direct".into(), || host_states(h1));
    assert_eq!([h1, h3].map(|to| field(h2, to, "Keys")), ["session"; 2]);
    let pings = [(h2, h3), (h1, h3)].map(|(from, to)| Pings::start(from, to));
    let assert_none_lost = |when: &str| pings.iter().for_each(|p| p.assert_none_lost(when));

    // Another file is another release to the daemon, which then replaces its tunnel process.
    let upgrade = h1.dir().join("upgrade");
    std::fs::copy(binary(), &upgrade).unwrap();
    h3.restart_daemon().unwrap();
    assert_none_lost("restart");
    install(&upgrade);
    for host in [h1, h3] {
        host.stop_daemon().unwrap();
        assert_none_lost("stopped daemon");
        host.start_daemon().unwrap();
        assert_none_lost(&format!("upgrade of {}", host.name));
    }
    drop(pings);

    // The session keys are on no disk. A host that has lost them gets new ones through the relay.
    h3.power_off().unwrap();
    h3.start_daemon().unwrap();
    let ping = format!("ping -c 1 -W 1 {}", field(h2, h3, "Address"));
    wait_until(30, "h3 is reached again", || h2.sh(&ping).status == 0);
    lab.assert_clean();
}

#[lab::test(full)]
fn mesh_of_0_2_0_forms_again_once_its_hosts_are_upgraded() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let hosts @ [h1, h2] = &lab.hosts();
    let [flags1, flags2] = [h1, h2].map(|host| mesh_flags(host, h1, "a"));
    let refused = start(h1, &binary(), &flags1).unwrap_err().to_string();
    assert!(
        refused.contains("needs at least 12 characters"),
        "{refused}"
    );

    // The files of a mesh of protocol 1, whose hosts have the ids and numbers 1 and 2.
    let record = |host: &Host, number: u8| {
        json!({"removed": false, "version": 3, "started": number, "replaces": 0, "name": host.name,
               "number": number, "endpoints": [format!("{}:6783", host.addr)]})
    };
    let records = json!({"hosts": {"1": record(h1, 1), "2": record(h2, 2)}, "networks": {}});
    for (host, id) in hosts.iter().zip(1..) {
        let dir = host.dir().join("data/mesh");
        std::fs::create_dir_all(&dir).unwrap();
        let file = json!({"id": id, "records": records});
        std::fs::write(dir.join("mesh.json"), file.to_string()).unwrap();
    }
    start(h1, &binary(), &flags1).unwrap();
    let log = || std::fs::read_to_string(h1.log()).unwrap();
    assert!(log().contains("has fewer than 12 characters"));

    start(h2, &binary(), &flags2).unwrap();
    eventually_eq(20, "session".into(), || field(h1, h2, "Keys"));
    h1.ok("ping -c 1 -W 5 240.67.0.2");
    lab.assert_clean_except(|error| error.contains("needs at least 12 characters"));
}
