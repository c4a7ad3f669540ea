//! A public manager, a public worker, and workers at home that join with the printed command.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use lab::{Host, Lab, Router};

use crate::common::anywhere::{join_as_printed, join_command, path, switch_on};
use crate::common::background::PingMonitor;
use crate::common::container::{address, can_ping, pid, run};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, client_address_seen};
use crate::common::swarm::{CREATE_SERVICE, create_overlay, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full, busy)]
fn workers_at_home_have_everything_and_outlast_addresses_and_relays() {
    if skip_on_docker("Docker's nodes must reach each other") {
        return;
    }
    let mut lab = TestLab::new(&[2, 5]);
    for (host, router) in [
        ("h3", Router::PortKeeping),
        ("h4", Router::Forgetful),
        ("h5", Router::Symmetric),
        ("h6", Router::UdpBlocked),
        ("h7", Router::Ipv6Only),
    ] {
        lab.network().put_behind(router, &[host]).unwrap();
    }
    let office = lab.network().router_of("h6").unwrap();
    office.ok("nft 'add rule inet router forward iifname lan tcp dport != { 443, 2377 } drop'");
    let hosts: [Host; 7] = lab.hosts();
    let manager = &hosts[0];
    manager.ok("docker swarm init");
    switch_on(manager, "--tcp-port 443");
    create_overlay(manager);
    for worker in &hosts[1..6] {
        join_as_printed(worker, manager);
    }
    let ipv6 = format!("[{}]", lab.network().ipv6_address("h1").unwrap());
    hosts[6].ok(&join_command(manager).replace(&manager.addr.to_string(), &ipv6));
    // Each container has the name of its host.
    for host in &hosts {
        run(host, &host.name, "--network att");
    }

    services_work(&hosts, &lab.outside());
    connections_live(&hosts, lab.network());
    a_removed_node_is_out(&hosts);
    for index in [1, 4, 5, 6] {
        hosts[index].start_daemon().unwrap();
    }
    lab.without(&hosts[3]).assert_clean();
}

fn services_work(hosts: &[Host; 7], outside: &Host) {
    let [h1, _, h3, h4, h5, h6, _] = hosts;
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network att -p 8080:80 --constraint node.hostname==h3 \
         {CLIENT_ADDRESS_SERVER}"
    ));
    wait_for_replicas(60, h1, "web", "1/1");
    let ask =
        |host: &Host| client_address_seen(host, &format!("docker exec {}", host.name), "web", 80);
    for host in hosts {
        let what = format!("h5 reaches {} by name", host.name);
        wait_until(60, &what, || can_ping(h5, "h5", &host.name));
        eventually_eq(60, address(host, &host.name, "att"), || ask(host));
    }
    eventually_eq(60, outside.addr.to_string(), || {
        client_address_seen(outside, "", &h1.addr.to_string(), 8080)
    });
    wait_until(60, "the routing mesh leads from home to home", || {
        !client_address_seen(h6, "", &h6.addr.to_string(), 8080).is_empty()
    });
    assert_manager_enters_task(h1, h3);

    h1.ok("docker service update -d --label-add 'pontoon.allow.from=container h4 on 80' web");
    for (client, verdict) in [(h5, "dropped"), (h4, "allowed")] {
        let flows = format!(
            "{} flows --from {} --to web",
            binary().display(),
            client.name
        );
        wait_until(90, &format!("{} is {verdict}", client.name), || {
            ask(client).is_empty() == (verdict == "dropped") && h1.ok(&flows).contains(verdict)
        });
    }
}

fn assert_manager_enters_task(manager: &Host, worker: &Host) {
    wait_until(90, "the manager enters the task at home", || {
        let name = manager.sh("docker exec web.1 hostname").ok();
        name.is_ok_and(|name| name == task_on(worker, "web"))
    });
}

/// A TCP connection between the containers of two hosts, and pings that keep their path in use.
struct Connection {
    ends: [TcpStream; 2],
    pings: PingMonitor,
    name: String,
}

impl Connection {
    fn open(from: &Host, to: &Host) -> Self {
        let netns = |host: &Host| format!("/proc/{}/ns/net", pid(host, &host.name));
        let address = address(to, &to.name, "att");
        let listen = || TcpListener::bind((address.as_str(), 0)).unwrap();
        let listener = netstate::run_in_netns(netns(to).as_ref(), listen).unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let client = netstate::run_in_netns(netns(from).as_ref(), connect).unwrap();
        Self {
            ends: [client, listener.accept().unwrap().0],
            pings: PingMonitor::start(from, &from.name, &address),
            name: format!("{} reaches {}", from.name, to.name),
        }
    }

    fn assert_alive(&self, after: &str) {
        let before = self.pings.answers();
        for mut end in &self.ends {
            end.write_all(&[0; 5000]).unwrap();
        }
        let what = format!("{} after {after}", self.name);
        wait_until(60, &what, || self.pings.answers() > before + 1);
        for mut end in &self.ends {
            end.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
            let read = end.read_exact(&mut [0; 5000]);
            assert!(read.is_ok(), "{what}: {read:?}");
        }
    }
}

fn connections_live(hosts: &[Host; 7], lab: &mut Lab) {
    let [h1, h2, h3, h4, h5, h6, _] = hosts;
    let connections = [h4, h5, h6].map(|from| Connection::open(from, h3));
    let assert_alive = |after| connections.iter().for_each(|one| one.assert_alive(after));

    h1.ok("docker node update --label-add pontoon.relay=false h1");
    let assert_paths = |relay: &str| {
        eventually_eq(
            90,
            format!("direct, relayed by {relay}, tcp by {relay}"),
            || [h4, h5, h6].map(|from| path(from, h3)).join(", "),
        );
    };
    assert_paths("h2");
    assert_alive("the label");

    lab.change_public_address("h3").unwrap();
    assert_alive("a new public address");
    assert_paths("h2");
    assert_manager_enters_task(h1, h3);

    h1.ok("docker node update --label-add pontoon.relay=false h2");
    h1.ok("docker node update --label-rm pontoon.relay h1");
    assert_paths("h1");
    h1.ok("docker node update --label-rm pontoon.relay h2");
    wait_until(60, "all nodes know that h2 relays again", || {
        hosts.iter().all(|host| knows_as_relay(host, h2))
    });

    // No daemon helps from here on. Whichever relay is in use, it dies once.
    for host in hosts {
        host.kill_daemon().unwrap();
    }
    for relay in ["h1", "h2"] {
        lab.loss(relay, 100).unwrap();
        assert_alive("the death of a relay");
        lab.heal().unwrap();
    }
    for host in ["h4", "h5", "h6"] {
        lab.change_public_address(host).unwrap();
    }
    assert_alive("new public addresses without daemons");
    for host in [h1, h3] {
        host.start_daemon().unwrap();
    }
}

fn knows_as_relay(host: &Host, relay: &Host) -> bool {
    let directory = swarm::agent::stored_directory(&host.dir().join("data/swarm"), None).unwrap();
    let mut members = directory.members.values();
    members.any(|member| member.name == relay.name && member.relay)
}

/// The daemon of h4 is down, so its tunnel keeps its keys and goes on trying.
fn a_removed_node_is_out([h1, _, h3, h4, h5, ..]: &[Host; 7]) {
    let in_tunnel = |host: &Host, line: &str| {
        let netns = host.dir().join("exec/netns/anywhere");
        host.sh(&format!("nsenter --net={} {line}", netns.display()))
    };
    let reached_by = |from| {
        [h1, h3].map(|to| {
            let address = in_tunnel(to, "ip -4 -br addr show mesh0 | grep -o '240[0-9.]*'");
            let ping = format!("ping -c1 -i0.2 -w2 {}", address.ok().unwrap());
            in_tunnel(from, &ping).status == 0
        })
    };
    eventually_eq(60, [true; 2], || reached_by(h4));
    eventually_eq(60, 0, || h1.sh("docker node rm --force h4").status);
    eventually_eq(60, [false; 2], || reached_by(h4));
    eventually_eq(60, [true; 2], || reached_by(h5));
}
