//! From plain Docker to a mesh, and back.

use lab::Router;

use super::{answer, assert_clean, assert_refused, boot, clients, lab, server};
use crate::common::background::Background;
use crate::common::container::import_servers;
use crate::common::markdown::{self, Part};
use crate::common::{Shell as _, eventually_eq, last_release, wait_until};
use crate::machine::Machine;

/// The files, links, rules and processes that have to be the same afterwards.
fn state(machine: &Machine) -> Vec<String> {
    let inner = machine.ok(
"find /etc /usr/local /run/docker/plugins /var/tmp | sort; ls /var/lib /run /tmp; grep pontoon /proc/mounts; pgrep -a pontoon
         systemctl show -p MainPID docker; docker inspect -f {{.State.Pid}} old; docker network ls; iptables -S; iptables -t nat -S",
);
    let outer = machine.host.ok("ip -br link; ip -4 route show table all; ip rule; nft list tables; tc filter show dev eth0 ingress; tc qdisc; sysctl net.ipv4.conf net.ipv6.conf.all.forwarding");
    inner.lines().chain(outer.lines()).map(Into::into).collect()
}

#[track_caller]
fn assert_same(before: &[String], machine: &Machine) {
    eventually_eq(20, Vec::<String>::new(), || {
        let after = state(machine);
        let all = before.iter().chain(&after);
        all.filter(|line| before.contains(line) != after.contains(line))
            .cloned()
            .collect()
    });
}

#[lab::test(full, busy)]
fn the_page_leads_to_a_database_behind_nat_and_back_to_plain_docker() {
    follow_page(include_str!("../../../../../docs/beside-docker.md"));
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn the_page_of_the_last_release_still_works() {
    follow_page(&last_release::read("docs/beside-docker.md"));
}

fn follow_page(page: &str) {
    if let Some(reason) = lab::missing_client("cli", "traefik") {
        lab::skip(&reason);
        return;
    }
    let Some(mut lab) = lab(2) else { return };
    lab.network()
        .put_behind(Router::Symmetric, &["h2"])
        .unwrap();
    let [h1, h2] = lab.hosts();
    let machines = boot([&h2, &h1]);
    let [home, cloud] = &machines;
    import_servers(&h2);
    h1.ok(&format!(
        "mkdir {0}/traefik && cd {0}/traefik && cp {1}/cli/bin/traefik . && cp --parents /lib*/ld-linux* . &&
         tar -c . | docker import -c 'ENTRYPOINT [\"/traefik\"]' - traefik:3",
        h1.dir().display(),
        clients().display()
    ));
    let mut visitor = None;
    cloud.ok("apt-get install -qqy systemd-resolved && systemctl start dbus systemd-resolved");
    home.ok("ssh 198.18.1.11 true");
    let before = machines.each_ref().map(|machine| {
        machine.ok(&server("old", ""));
        state(machine)
    });
    for part in markdown::parse(page).unwrap() {
        if let Part::File { path, text } = &part {
            for machine in &machines {
                std::fs::write(machine.root().join("root").join(path), text).unwrap();
            }
        }
        let Part::Command(command) = part else {
            continue;
        };
        if command.text.contains("/drain") && visitor.is_none() {
            let visits = "sh -c 'for i in $(seq 9000); do curl -sf -m 5 -H Host:www.example.com 198.18.1.11 || echo FAILED; sleep 0.02; done'";
            visitor = Some(Background::start(&lab.outside(), visits));
        }
        if let Some(visitor) = visitor.take_if(|_| !command.text.contains("web.yml")) {
            let visits = visitor.output();
            let answers = std::collections::BTreeSet::from_iter(visits.lines());
            // The old container of `home` and both new ones have answered.
            assert!(
                answers.len() >= 3 && !answers.contains("FAILED"),
                "{answers:?}"
            );
        }
        wait_until(60, &command.text, || {
            let line = format!("exec 2>&1; cd /root; {}", command.text);
            let output = match &*command.host {
                "home" => home.sh(&line),
                "cloud" => cloud.sh(&line),
                _ => lab.outside().sh(&command.text),
            };
            println!("{}\n{}", command.text, output.stdout);
            let fits = if command.output.is_empty() {
                output.status == 0
            } else {
                markdown::matches(&command.output, &output.stdout)
            };
            assert!(fits || command.waits(), "line {}", command.line);
            fits
        });
    }
    for (before, machine) in before.iter().zip(&machines) {
        assert_same(before, machine);
    }
    assert_clean(lab, &[home, cloud]);
}

#[lab::test(full, busy)]
fn an_old_docker_or_a_closed_firewall_is_named_and_no_host_stays_changed() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = boot([&h1, &h2]);
    m1.ok(&server("old", ""));
    let before = state(&m1);
    let add = format!("pontoon mesh add --timeout 20s {} localhost", h2.addr);
    let swap = "cd / && mv old-dockerd x && mv usr/sbin/dockerd old-dockerd && mv x usr/sbin/dockerd && sed -i 's/^DOCKER_OPTS/#OFF/;t;s/^#OFF/DOCKER_OPTS/' etc/default/docker && systemctl reset-failed && systemctl restart docker";
    m2.ok(swap);
    assert_refused(&m1, &add, "needs 28 or later");
    m2.ok(swap);
    m2.ok("apt-get install -qqy ufw && ufw logging off && ufw allow 22 && ufw --force enable");
    assert_refused(&m1, &add, "open port 6783");
    m2.ok("ufw allow 6783");
    assert_refused(&m1, &add, "mesh0");
    assert_same(&before, &m1);

    m2.ok("ufw allow in on mesh0");
    m1.ok(&format!(
        "{add} && pontoon network create net && docker network connect net old"
    ));
    m2.ok(&server("db", "--network net"));
    eventually_eq(20, "old".to_owned(), || answer(&h2, "db", "old 80"));
    m1.ok("! journalctl | grep -Ff /etc/pontoon-mesh/password && test $(stat -c %a /etc/pontoon-mesh/password) = 600");
    h2.ok("docker rm -f db");
    assert_refused(
        &m1,
        &format!("pontoon mesh leave localhost {}", h2.addr),
        "on the mesh: old",
    );
    m1.ok("pontoon mesh leave --force");
    assert_same(&before, &m1);
    m2.ok("pontoon mesh ls && ! pontoon mesh ls | grep h1");
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_host_of_a_mesh_does_not_migrate() {
    let Some(lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [m1] = boot([&h1]);
    m1.ok(&format!("pontoon mesh add {}", h1.addr));
    m1.ok("docker volume create kept && systemctl stop docker.socket docker");
    let output = m1.sh("pontoon migrate --apply 2>&1");
    assert!(
        output.stdout.contains("run pontoon mesh leave"),
        "{}",
        output.stdout
    );
    assert_ne!(output.status, 0);
    m1.ok("test -d /var/lib/docker/volumes/kept && systemctl start docker");
    let output = m1.sh("setpriv --reuid 65534 --regid 65534 --clear-groups pontoon network ls -H unix:///run/docker.sock 2>&1");
    assert!(
        output.stdout.contains("the socket's group"),
        "{}",
        output.stdout
    );
    assert_clean(lab, &[&m1]);
}

#[lab::test(full, busy)]
fn mesh_upgrade_finds_all_hosts_and_loses_no_packet() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = super::mesh([&h1, &h2]);
    h1.ok(&server("client", "--network net"));
    h2.ok(&server("db", "--network net"));
    let monitor = super::pings(&m1, "client", &super::address(&h2, "db"));
    m1.ok("cp /usr/sbin/pontoon /newer && echo >>/newer");
    super::assert_refused(&m2, "pontoon mesh upgrade", "name the hosts as arguments");
    // The logins are kept in the user's home.
    m1.ok(&format!(
        "HOME=/root pontoon mesh add {} {}",
        h1.addr, h2.addr
    ));
    m1.ok(&format!(
        "HOME=/root /newer mesh add {} {}",
        h1.addr, h2.addr
    ));
    m1.ok("cmp /usr/sbin/pontoon /usr/local/bin/pontoon");

    m2.ok("cp /usr/local/bin/pontoon /present");
    m2.pretend_release("0.5.0");
    let add = format!("add {}", h2.addr);
    for command in ["upgrade", "upgrade localhost", &add] {
        let line = format!("HOME=/root /newer mesh {command}");
        let said = m1.ok(&format!("! {line} 2>&1"));
        assert!(said.contains("it runs Pontoon 0.5.0"), "{said}");
    }
    m1.ok("cmp /usr/sbin/pontoon /usr/local/bin/pontoon");
    m2.ok("mv /present /usr/local/bin/pontoon");

    m1.ok("HOME=/root /newer mesh upgrade");
    let size = m1.ok("stat -c %s /newer");
    for machine in [&m1, &m2] {
        let running = "stat -Lc %s /proc/$(systemctl show -P MainPID pontoon-mesh)/exe";
        assert_eq!(machine.ok(running), size);
    }
    assert_eq!(
        m1.ok("HOME=/root /newer mesh upgrade | grep -c 'has this binary already'"),
        "2"
    );
    assert_eq!(monitor.lost(), [""; 0]);

    // A binary that was replaced by hand leaves the previous units.
    let unit = "/etc/systemd/system/pontoon-mesh.service";
    m2.ok(&format!("echo '# outdated' >>{unit}"));
    m1.ok("HOME=/root /newer mesh upgrade");
    m2.ok(&format!("! grep outdated {unit}"));

    // A service that does not start cannot answer `mesh upgrade`.
    m2.ok("systemctl stop pontoon-mesh.socket pontoon-mesh && rm /usr/local/bin/pontoon && install /bin/false /usr/local/bin/pontoon");
    m1.ok(&format!("HOME=/root /newer mesh {add}"));
    assert_eq!(m2.ok("stat -c %s /usr/local/bin/pontoon"), size);
    assert_clean(lab, &[&m1, &m2]);
}
