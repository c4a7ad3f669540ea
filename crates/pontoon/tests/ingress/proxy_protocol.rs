//! The label `pontoon.publish.<port>.proxy`: tasks get the client's address in a PROXY protocol header.

use std::collections::BTreeSet;
use std::path::Path;

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::proxy_header::{
    ProxyAnswer, create_service, host_processes, request_command, send_request,
};
use crate::common::swarm::{CREATE_SERVICE, remove_ingress_network, replicas};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, eventually_eq, skip_on_docker, start_daemon,
    swarm_init, swarm_join, wait_until,
};
use lab::Host;

const PROXY_V2: &str = "--label pontoon.publish.8080.proxy=v2 --env WANT=v2";

fn wait_for_tasks(manager: &Host, tasks: usize) {
    eventually_eq(40, format!("{tasks}/{tasks}"), || replicas(manager, "web"));
}

/// Waits until the node's port reaches this many tasks, and all of them receive headers of this version.
fn wait_for_header(from: &Host, at: &str, port: u16, version: &str, tasks: usize) {
    wait_until(20, "all tasks answer with the right header version", || {
        let answers = (0..8 * tasks).map(|_| send_request(from, "", at, port));
        let answers: Option<Vec<ProxyAnswer>> = answers.collect();
        answers.is_some_and(|answers| {
            let servers: BTreeSet<_> = answers.iter().map(|a| &a.server).collect();
            servers.len() == tasks && answers.iter().all(|a| a.version == version)
        })
    });
}

fn update(manager: &Host, options: &str) {
    manager.ok(&format!(
        "docker service update -d --update-order start-first {options} web"
    ));
    eventually_eq(60, "completed".to_string(), || {
        // There is no state before the manager has started the update.
        let state = manager.sh("docker service inspect -f '{{.UpdateStatus.State}}' web");
        state.stdout.trim_end().to_owned()
    });
}

#[lab::test(full)]
fn header_has_the_clients_address_and_the_destination() {
    if skip_on_docker("Docker does not send PROXY protocol headers") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let more = "-p 8081:80 -p 8082:80 --label pontoon.publish.8081.proxy=v1 \
        --label pontoon.publish.8081.bind=198.18.0.0/16 --replicas 2";
    create_service(&hosts[0], &format!("{PROXY_V2} {more}"));
    wait_for_tasks(&hosts[0], 2);
    for (i, host) in hosts.iter().enumerate() {
        let own = host.addr.to_string();
        wait_for_header(&outside, &own, 8080, "v2", 2);
        let other = &hosts[(i + 1) % hosts.len()];
        for (from, at) in [
            (&outside, own.as_str()),
            (other, &own),
            (host, &own),
            (host, "127.0.0.1"),
        ] {
            for (port, version) in [(8080, "v2"), (8081, "v1")] {
                if (port, at) == (8081, "127.0.0.1") {
                    assert_eq!(
                        send_request(from, "", at, port),
                        None,
                        "the port is bound to another address"
                    );
                    continue;
                }
                let answer = send_request(from, "", at, port).unwrap();
                assert_eq!(answer.version, version);
                let client = match at {
                    "127.0.0.1" => at.to_owned(),
                    _ => from.addr.to_string(),
                };
                assert_eq!(answer.client(), (client, format!("{at}:{port}")));
            }
            assert_eq!(send_request(from, "", at, 8082).unwrap().version, "none");
        }
        run(host, "c1", "");
        let answer = send_request(host, "docker exec -i c1", &own, 8080).unwrap();
        let inspect = "docker inspect -f '{{.NetworkSettings.IPAddress}}' c1";
        assert_eq!(answer.client(), (host.ok(inspect), format!("{own}:8080")));
        assert_eq!(host_processes(host, "pontoon-relay").len(), 1);
    }
    // The header version travels to the nodes in the port's name, which users do not see.
    let inspect = "docker service inspect -f '{{json .Endpoint.Ports}}' web";
    assert!(!hosts[0].ok(inspect).contains("pontoon"));

    let refused = |options: &str| {
        let create = format!("{CREATE_SERVICE} --name no {options} busybox sleep 60");
        hosts[0].sh(&create).stderr
    };
    for (options, reason) in [
        (
            "-p 53:53/udp --label pontoon.publish.53.proxy=v2",
            "port 53 is published for udp: a PROXY header can be sent by TCP only",
        ),
        (
            "-p mode=host,published=90,target=80 --label pontoon.publish.90.proxy=v2",
            "port 90 is published in host mode, where tasks see clients as they are: no PROXY header can be sent",
        ),
        (
            "-p 90:80 --label pontoon.publish.90.proxy=v2 --label pontoon.publish.90.source=nat",
            "exclude each other",
        ),
        (
            "-p 90:80 --label pontoon.publish.90.proxy=v3",
            "want v1 or v2",
        ),
    ] {
        let said = refused(options);
        assert!(said.contains(reason), "{options}: {said}");
    }

    hosts[0].ok("docker service rm web");
    for host in &hosts {
        wait_until(
            20,
            "the port is closed and no relay process is left",
            || {
                send_request(&outside, "", &host.addr.to_string(), 8080).is_none()
                    && host_processes(host, "pontoon-").is_empty()
            },
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn header_has_ipv6_addresses() {
    if skip_on_docker("Docker does not send PROXY protocol headers") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, client] = lab.hosts();
    let at = |number: usize| format!("fd99::{number}");
    add_ipv6_addresses(&[&h1, &h2, &client]);
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    remove_ingress_network(20, &h1, "ingress");
    h1.ok(
        "docker network create -d overlay --ingress --ipv6 --subnet 10.12.0.0/16 --subnet fd12::/64 six",
    );
    let v1 = "-p 8081:80 --label pontoon.publish.8081.proxy=v1 --replicas 2";
    create_service(&h1, &format!("{PROXY_V2} {v1}"));
    wait_for_tasks(&h1, 2);
    for (i, node) in (1..).zip([&h1, &h2]) {
        let own = at(i);
        wait_for_header(&client, &own, 8080, "v2", 2);
        // With bridge-nf-call-ip6tables the kernel would drop answers to ::1.
        node.sh("echo 0 > /proc/sys/net/bridge/bridge-nf-call-ip6tables");
        for port in [8080, 8081] {
            let answer = send_request(&client, "", &own, port).unwrap();
            assert_eq!(answer.client(), (at(3), format!("[{own}]:{port}")));
            let answer = send_request(node, "", "::1", port).unwrap();
            assert_eq!(answer.client(), ("::1".into(), format!("[::1]:{port}")));
        }
        let answer = send_request(&client, "", &node.addr.to_string(), 8080).unwrap();
        let asked = format!("{}:8080", node.addr);
        assert_eq!(answer.client(), (client.addr.to_string(), asked));
    }
    lab.assert_clean();
}

/// A connection on which lines go back and forth.
struct OpenConnection(Background);

impl OpenConnection {
    fn start(from: &Host, at: &str) -> Self {
        let script = format!(
            "exec 3<>/dev/tcp/{at}/8080; echo plain >&3; while echo q >&3; do read -r -t 5 a <&3 || break; echo $a; sleep 0.1; done; echo ENDED"
        );
        let connection = Self(Background::start(from, &format!("bash -c '{script}'")));
        connection.assert_alive("after it was opened");
        connection
    }

    fn assert_alive(&self, when: &str) {
        let lines = || self.0.output().lines().count();
        let before = lines();
        wait_until(10, &format!("more answers {when}"), || lines() > before + 3);
        assert!(!self.0.output().contains("ENDED"), "{when}");
    }
}

#[lab::test(full)]
fn relayed_connections_survive_daemon_restart_and_upgrade() {
    if skip_on_docker("Docker does not send PROXY protocol headers") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let ([h1, h2], outside) = (lab.hosts(), lab.outside());
    create_service(&h1, &format!("{PROXY_V2} --constraint node.hostname==h1"));
    wait_for_tasks(&h1, 1);
    let own = h2.addr.to_string();
    wait_for_header(&outside, &own, 8080, "v2", 1);
    let connection = OpenConnection::start(&outside, &own);
    let assert_answers = |when: &str| {
        let answer = send_request(&outside, "", &own, 8080);
        assert!(answer.is_some_and(|t| t.version == "v2"), "{when}");
    };
    let relays = || host_processes(&h2, "pontoon-relay");
    let first = relays();
    assert_eq!(first.len(), 1);

    h2.kill_daemon().unwrap();
    connection.assert_alive("without the daemon");
    assert_answers("without the daemon");
    start_daemon(&h2, &[]);
    connection.assert_alive("after the daemon's restart");
    assert_answers("after the daemon's restart");
    assert_eq!(relays(), first, "the daemon uses the running relay");

    // After an upgrade a relay of the new program takes new connections, and the old one finishes its connections.
    let always = format!(
        "while sleep 0.02; do {} || echo FAILED; done",
        request_command(&own, 8080)
    );
    let asking = Background::start(&outside, &format!("sh -c '{always}'"));
    wait_until(10, "more requests are answered", || {
        asking.output().lines().count() > 20
    });
    h2.stop_daemon().unwrap();
    let copy = h2.dir().join("upgraded");
    std::fs::copy(env!("CARGO_BIN_EXE_pontoon"), &copy).unwrap();
    h2.spawn_pontoon(Path::new(&copy), &[]).unwrap();
    wait_until(20, "a new relay has started", || {
        let now = relays();
        now.len() == 1 && now != first
    });
    assert_eq!(host_processes(&h2, "pontoon-drain"), first);
    let before = asking.output().lines().count();
    wait_until(10, "more requests are answered", || {
        asking.output().lines().count() > before + 20
    });
    assert!(!asking.output().contains("FAILED"), "{}", asking.output());
    drop(asking);
    connection.assert_alive("after the upgrade");
    drop(connection);
    wait_until(10, "the old relay has ended", || {
        host_processes(&h2, "pontoon-drain").is_empty()
    });

    // A relay that is killed is replaced.
    let second = relays();
    h2.ok(&format!("kill -9 {}", second[0]));
    wait_until(30, "the killed relay is replaced", || {
        let now = relays();
        now.len() == 1 && now != second
    });
    assert_answers("after the relay was replaced");
    h2.ok("docker swarm leave");
    wait_until(30, "the relay ends when the node leaves the swarm", || {
        relays().is_empty()
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn waiting_connection_follows_an_update_to_another_header_version() {
    if skip_on_docker("Docker does not send PROXY protocol headers") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let ([h1], outside) = (lab.hosts(), lab.outside());
    let at = h1.addr.to_string();
    // Another port keeps the relay running.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name other --label pontoon.publish.81.proxy=v1 -p 81:80 busybox sleep 1d"
    ));
    create_service(&h1, PROXY_V2);
    wait_for_header(&outside, &at, 8080, "v2", 1);
    let relay = host_processes(&h1, "pontoon-relay").join(" ");
    let label = "pontoon.publish.8080.proxy";
    for (change, version) in [
        (format!("--label-add {label}=v1 --env-add WANT=v1"), "v1"),
        (format!("--label-rm {label} --env-rm WANT"), "none"),
    ] {
        // As on a busy host, the kernel accepts the connection long before the relay sees it.
        h1.ok(&format!("kill -STOP {relay}"));
        let request = request_command(&at, 8080).replace("-w 5", "-w 60");
        let mut client = Background::start(&outside, &format!("sh -c '{request}'"));
        wait_until(10, "the client is connected", || {
            !outside
                .ok("ss -Htn state established state fin-wait-2")
                .is_empty()
        });
        let former = h1.ok("docker ps -q -f name=^web");
        update(&h1, &change);
        wait_until(20, "the former task is gone", || {
            !h1.ok("docker ps -q").contains(&former)
        });
        h1.ok(&format!("kill -CONT {relay}"));
        wait_until(20, "the request ends", || client.status().is_some());
        let answer = ProxyAnswer::read(client.output().trim_end()).unwrap();
        assert_eq!([answer.version, answer.wanted], [version; 2]);
    }
    lab.assert_clean();
}

#[lab::test(full, timed)]
fn tasks_get_the_header_version_they_were_created_for_during_updates() {
    if skip_on_docker("Docker does not send PROXY protocol headers") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    create_service(&hosts[0], "--replicas 3");
    wait_for_tasks(&hosts[0], 3);
    let asking: Vec<Background> = hosts
        .iter()
        .map(|host| {
            let get = request_command(&host.addr.to_string(), 8080);
            let always = format!("while sleep 0.05; do {get} || echo FAILED; done");
            Background::start(&outside, &format!("sh -c '{always}'"))
        })
        .collect();
    let answers = |asking: &Background| -> Vec<Option<ProxyAnswer>> {
        asking.output().lines().map(ProxyAnswer::read).collect()
    };
    let wait_for_version = |version: &str| {
        for asking in &asking {
            wait_until(20, "the last answer has the new header version", || {
                let last = answers(asking).pop().flatten();
                last.is_some_and(|last| last.version == version)
            });
        }
    };
    wait_for_version("none");
    let label = "pontoon.publish.8080.proxy";
    for (change, version) in [
        (format!("--label-add {label}=v2 --env-add WANT=v2"), "v2"),
        (format!("--label-add {label}=v1 --env-add WANT=v1"), "v1"),
        (format!("--label-rm {label} --env-rm WANT"), "none"),
    ] {
        update(&hosts[0], &change);
        wait_for_version(version);
        for host in &hosts {
            wait_for_header(&outside, &host.addr.to_string(), 8080, version, 3);
        }
    }
    for asking in &asking {
        for answer in answers(asking) {
            let answer = answer.unwrap_or_else(|| panic!("{}", asking.output()));
            assert_eq!(answer.version, answer.wanted, "{answer:?}");
            if answer.version != "none" {
                assert_eq!(answer.client().0, outside.addr.to_string());
            }
        }
    }
    drop(asking);

    // `pontoon.balance.sticky` works together with PROXY headers.
    let sticky = "--label-add pontoon.balance.sticky=true";
    let change = format!("{sticky} --label-add {label}=v2 --env-add WANT=v2");
    update(&hosts[0], &change);
    for from in [&outside, &hosts[1]] {
        wait_until(
            20,
            "the client gets the same task through all nodes",
            || {
                let through = |host: &Host| send_request(from, "", &host.addr.to_string(), 8080);
                let asked = (0..4).flat_map(|_| hosts.iter().map(through));
                let answers: Vec<ProxyAnswer> =
                    asked.flatten().filter(|a| a.version == "v2").collect();
                let servers: BTreeSet<_> = answers.iter().map(|a| &a.server).collect();
                (answers.len(), servers.len()) == (4 * hosts.len(), 1)
            },
        );
    }
    lab.assert_clean();
}
