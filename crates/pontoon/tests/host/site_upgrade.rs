//! The site of the last release's manual, on servers with ufw and public addresses, is upgraded under steady writes.

use std::collections::BTreeSet;

use lab::Host;

use crate::admin::Admin;
use crate::common::background::Background;
use crate::common::markdown::{self, Part};
use crate::common::{Shell as _, TestLab, binary, last_release, wait_until};
use crate::machine::Machine;

/// Returns an address from a range for documentation, which counts as public.
fn public(host: &Host) -> String {
    format!("203.0.113.{}", host.addr.octets()[3])
}

/// Boots a server whose ufw admits only ssh, the site's ports, and the swarm's ports from the other servers.
fn boot(admin: &Admin, host: &Host, all: &[Host]) -> Machine {
    let machine = admin.boot(host);
    machine.ok("apt-get update -qq && apt-get install -qqy ufw && ufw logging off");
    machine.ok("ufw allow 22,80,443/tcp");
    for other in all.iter().map(public) {
        machine.ok(&format!(
            "ufw allow proto tcp from {other} to any port 2377,6783,7946 && ufw allow proto udp from {other} to any port 4789,6783,7946"
        ));
    }
    machine.ok("ufw --force enable");
    machine
}

/// Types the page's commands on the manager, until the site is deployed.
fn deploy(manager: &Machine) {
    let host = &manager.host;
    let dir = host.dir().display().to_string();
    let root = env!("CARGO_MANIFEST_DIR");
    host.ok(&format!(
        "{root}/tests/swarm/docs/site-images.sh {root}/../../target/clients {dir}/site-image"
    ));
    // The server has no builder, and the image has Python's packages already.
    let build = "docker create --name base -u nobody python:3.13-slim gunicorn --bind=:8000 --no-control-socket app && \
                 docker cp app.py base:/ && docker commit base guestbook && docker rm base";
    let tutorial = last_release::read("docs/tutorial.md");
    let (_, section) = tutorial.split_once("\n## Run a real site\n").unwrap();
    for part in markdown::parse(section).unwrap() {
        match part {
            Part::Lab(_) => {}
            Part::File { path, text } => std::fs::write(host.dir().join(path), text).unwrap(),
            Part::Command(command) => {
                let builds = command.text.contains("docker build");
                let line = if builds { build } else { &command.text };
                host.ok(&format!("cd {dir} && {line}"));
                if line.starts_with("docker stack deploy") {
                    return;
                }
            }
        }
    }
    panic!("the page deploys nothing");
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn no_write_and_no_visitor_is_lost() {
    let lab = TestLab::without_daemons(&[4]);
    let [h1, h2, h3, outside] = lab.hosts();
    let hosts = [h1, h2, h3];
    for host in hosts.iter().chain([&outside]) {
        host.ok(&format!("ip addr add {}/24 dev eth0", public(host)));
    }
    let admin = Admin::new(outside.clone());
    let machines = hosts.each_ref().map(|host| boot(&admin, host, &hosts));
    let addresses = hosts.each_ref().map(public);
    let add = format!("add --init --timeout 3m {}", addresses.join(" "));
    admin.node(&last_release::program(), &add, 0);
    let manager = &hosts[0];
    let advertised = manager.ok("docker node inspect -f {{.Status.Addr}} h1 h2 h3 | xargs");
    assert_eq!(advertised, addresses.join(" "));
    deploy(&machines[0]);

    let curl = |address: &str| {
        let certificate = manager.dir().join("site.crt");
        format!(
            "curl -fs -m 10 --cacert {} --resolve site.example:443:{address} https://site.example",
            certificate.display()
        )
    };
    wait_until(300, "the site answers on each node", || {
        let replicas = "docker stack services site --format '{{.Replicas}}' | sort | xargs";
        let mut answers = addresses.iter().map(|address| outside.sh(&curl(address)));
        manager.ok(replicas) == "1/1 1/1 2/2" && answers.all(|answer| answer.status == 0)
    });
    let tasks = || manager.ok("docker stack ps -q -f desired-state=running site | sort");
    let before = tasks();
    // Each visitor keeps to one node, and repeats no request.
    let visitors = addresses.each_ref().map(|address| {
        let write = format!("{} -o /dev/null -d {address}-$n", curl(address));
        let line = format!(
            "sh -c 'for n in $(seq 9000); do {write} && echo {address}-$n || echo FAILED-{address}-$n:$?; sleep 0.2; done'"
        );
        Background::start_for(1200, &outside, &line)
    });
    let write_more = || {
        for visitor in &visitors {
            let enough = visitor.output().lines().count() + 30;
            wait_until(120, "a visitor writes", || {
                visitor.output().lines().count() > enough
            });
        }
    };
    write_more();
    let upgrade = format!("upgrade --timeout 3m -H ssh://{}", addresses[0]);
    admin.node(&binary(), &upgrade, 0);
    write_more();

    let writes: String = visitors.iter().map(Background::output).collect();
    drop(visitors);
    let failed = Vec::from_iter(writes.lines().filter(|line| line.starts_with("FAILED")));
    assert_eq!(failed, [""; 0]);
    let page = outside.ok(&curl(&addresses[1]));
    let entries = BTreeSet::from_iter(page.lines());
    assert_eq!(writes.lines().find(|write| !entries.contains(write)), None);
    println!("{} writes, and none has failed", writes.lines().count());
    assert_eq!(tasks(), before);
    let nodes = manager.ok("docker node ls");
    assert_eq!(nodes.matches(env!("CARGO_PKG_VERSION")).count(), 3);
    machines.iter().for_each(Machine::assert_runs_this_binary);

    // A task that starts after the upgrade must not be cut off either.
    manager.ok("docker service update -q --force site_db");
    for address in &addresses {
        wait_until(120, "the database is back with its entries", || {
            outside.sh(&curl(address)).stdout.starts_with(&page)
        });
    }
    manager.ok("docker stack rm site");
    lab.without_audit("ufw drops its packets").assert_clean();
}
