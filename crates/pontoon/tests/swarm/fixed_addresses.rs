//! Fixed addresses of a service's tasks: `driver-opt=pontoon.ip=…`.

use std::time::Duration;

use crate::common::container::{address, run};
use crate::common::swarm::{CREATE_SERVICE, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

/// The range is outside `--ip-range`, from which all others get their addresses.
const CREATE_NETWORK: &str = "docker network create -d overlay --attachable --subnet 10.99.7.0/24 --ip-range 10.99.7.128/25 att";

#[lab::test(full)]
fn task_keeps_its_address_when_its_node_is_cut_off_and_when_it_returns() {
    if skip_on_docker("Docker has no fixed addresses for tasks") {
        return;
    }
    let mut lab = TestLab::swarm(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    h1.ok(CREATE_NETWORK);
    run(&h1, "client", "--network att");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --network name=att,driver-opt=pontoon.ip=10.99.7.20 \
         --constraint node.role==worker busybox httpd -f -h /etc"
    ));
    wait_for_replicas(20, &h1, "db", "1/1");
    // The host name is the container's id.
    let server = || {
        let get = "docker exec client timeout 1 wget -q -O - http://10.99.7.20/hostname";
        h1.sh(get).stdout.trim().to_owned()
    };
    let on = |host: &lab::Host| host.ok("docker ps -q -f name=db");
    wait_until(5, "the client reaches the task", || !server().is_empty());
    let (lost, spare) = match on(&h2).is_empty() {
        true => (&h3, &h2),
        false => (&h2, &h3),
    };
    let old = on(lost);
    assert_eq!(server(), old);

    lab.network().partition(&[&lost.name]).unwrap();
    wait_until(40, "the task runs elsewhere", || !on(spare).is_empty());
    let new = on(spare);
    let took = wait_until(5, "the client reaches it there", || server() == new);
    println!("reached {took:?} after its start");
    assert_eq!(address(spare, &new, "att"), "10.99.7.20");

    // The old task still runs on the lost node, until that hears from the manager.
    assert_eq!(on(lost), old);
    lab.network().heal().unwrap();
    wait_until(30, "the old task is stopped", || {
        let now = server();
        assert_eq!(now, new, "another server answers");
        on(lost).is_empty()
    });
    for _ in 0..10 {
        assert_eq!(server(), new);
        std::thread::sleep(Duration::from_millis(100));
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn each_replica_of_a_stack_has_its_own_address_through_updates() {
    if skip_on_docker("Docker has no fixed addresses for tasks") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok(CREATE_NETWORK);
    let file = |replicas: u32, variable: u32| {
        format!(
            "services:
  db:
    image: busybox
    command: sleep infinity
    stop_grace_period: 0s
    environment: [A={variable}]
    deploy: {{replicas: {replicas}}}
    networks:
      att:
        driver_opts: {{pontoon.ip: 10.99.7.20-10.99.7.23}}
networks:
  att: {{external: true}}
"
        )
    };
    let path = h1.dir().join("stack.yml");
    let deploy = |text: String| {
        std::fs::write(&path, text).unwrap();
        h1.sh(&format!(
            "docker stack deploy --resolve-image never --detach=true -c {} s",
            path.display()
        ))
    };
    let addresses = |variable: u32| {
        let mut found = Vec::new();
        for host in [&h1, &h2] {
            let tasks = host.ok("docker ps --format '{{.Names}}' -f name=s_db");
            for name in tasks.lines() {
                let slot = name.split('.').nth(1).unwrap();
                // An old task may end at any time.
                let environment = host.sh(&format!("docker exec {name} sh -c 'echo $A'"));
                if environment.stdout.trim() == variable.to_string() {
                    found.push(format!("{slot} {}", address(host, name, "att")));
                }
            }
        }
        found.sort();
        found.join(", ")
    };
    assert_eq!(deploy(file(3, 1)).status, 0);
    let expected = "1 10.99.7.20, 2 10.99.7.21, 3 10.99.7.22";
    eventually_eq(20, expected.to_owned(), || addresses(1));
    assert_eq!(deploy(file(3, 2)).status, 0);
    eventually_eq(30, expected.to_owned(), || addresses(2));
    let refused = deploy(file(5, 2));
    let reason = "driver option pontoon.ip on network att: 5 replicas need 5 addresses, not 4";
    assert!(refused.stderr.contains(reason), "{}", refused.stderr);
    h1.ok("docker stack rm s");
    lab.assert_clean();
}
