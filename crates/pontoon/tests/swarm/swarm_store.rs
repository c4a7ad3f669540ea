//! A swarm whose managers keep its objects in etcd (`--swarm-store`).

use lab::{Host, StoreServer};

use crate::common::container::{can_ping, run};
use crate::common::etcd::Etcd;
use crate::common::swarm::{CREATE_SERVICE, node_id, swarm_join_as, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, eventually_eq, share_busybox, skip_on_docker, start_daemon, swarm_init,
    wait_until,
};
use crate::external_store::Store;

/// States of the managers, in one line.
fn manager_states(host: &Host) -> String {
    let states = host.sh("docker node ls --format '{{.ManagerStatus}}' | sort");
    states
        .stdout
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

fn services(host: &Host) -> String {
    let names = host.sh("docker service ls --format '{{.Name}}' | sort");
    names
        .stdout
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

fn refusal(host: &Host, line: &str) -> String {
    let output = host.sh(line);
    assert_ne!(output.status, 0, "{line}: {output:?}");
    output.stderr
}

#[lab::test(full)]
fn managers_need_nothing_but_etcd() {
    if skip_on_docker("Docker's managers have no external store") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, h3] = lab.hosts();
    let mut etcd = Etcd::start(&h3);
    let flag = format!("--swarm-store=etcd://{}:2379/lab", h3.addr);
    for host in [&h1, &h2, &h3] {
        start_daemon(host, &[&flag]);
        host.import_busybox().unwrap();
    }
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &h3, &h1);
    for host in [&h1, &h2, &h3] {
        eventually_eq(10, "Leader Reachable Reachable".to_owned(), || {
            manager_states(host)
        });
    }
    h2.ok(&format!(
        "{CREATE_SERVICE} --name web --replicas 3 busybox sleep 1d"
    ));
    assert_eq!(services(&h3), "web");
    wait_for_replicas(30, &h3, "web", "3/3");

    let lost = node_id(&h1);
    // The leader dies, and so does another manager: the last one goes on alone.
    h1.kill_daemon().unwrap();
    wait_until(5, "another manager leads", || {
        h2.sh("docker service scale -d web=2").status == 0
    });
    h2.kill_daemon().unwrap();
    wait_until(5, "the last manager leads", || {
        h3.sh("docker service scale -d web=1").status == 0
    });
    h2.start_daemon().unwrap();

    // A manager does not start without the flag.
    start_daemon(&h1, &[]);
    let error = h1.ok("docker info -f '{{.Swarm.Error}}'");
    assert!(error.contains(&flag), "{error}");
    h1.stop_daemon().unwrap();

    // A host loses its disk and joins again. Without the flag it cannot be a manager.
    h1.ok(&format!("rm -r {}", h1.dir().join("data/swarm").display()));
    start_daemon(&h1, &[]);
    let token = h3.ok("docker swarm join-token -q manager");
    let join = format!(
        "docker swarm join --advertise-addr={} --token {token} {}:2377",
        h1.addr, h3.addr
    );
    let refused = refusal(&h1, &join);
    assert!(refused.contains("same --swarm-store"), "{refused}");
    h1.stop_daemon().unwrap();
    start_daemon(&h1, &[&flag]);
    h1.ok(&join);
    assert_eq!(services(&h1), "web");
    h3.ok(&format!("docker node demote {lost}"));
    h3.ok(&format!("docker node rm -f {lost}"));

    // Without etcd, containers run and commands say what is missing. A daemon may start before etcd.
    etcd.stop();
    let refused = refusal(&h2, "docker service scale -d web=3");
    assert!(refused.contains("unavailable"), "{refused}");
    h2.restart_daemon().unwrap();
    etcd.start_again();
    wait_until(20, "the managers work again", || {
        h2.sh("docker service scale -d web=3").status == 0
    });
    // Each manager connects to etcd again by itself.
    eventually_eq(20, "web".to_owned(), || services(&h1));
    wait_for_replicas(30, &h1, "web", "3/3");
    // The leader demotes itself.
    let leader =
        h1.ok("docker node ls --format '{{.ManagerStatus}} {{.ID}}' | sed -n 's/^Leader //p'");
    h1.ok(&format!("docker node demote {leader}"));
    wait_until(20, "two managers are left", || {
        let hosts = [&h1, &h2, &h3].into_iter();
        let managers = hosts.filter(|host| manager_states(host) == "Leader Reachable");
        managers.count() == 2
    });
    // Nothing can be read from etcd without the managers' key, which is another one after each change of who may know it.
    let stored = etcd.ctl("get --prefix /lab | strings | grep -c 'sleep\\|PRIVATE' || true");
    assert_eq!(stored, "0");
    wait_until(20, "the managers have a new key", || {
        let replaced = "the managers encrypt their external store with a new key";
        [&h1, &h2, &h3].iter().any(|host| {
            let log = std::fs::read_to_string(host.log()).unwrap();
            log.contains(replaced)
        })
    });
    for host in [&h1, &h2, &h3] {
        host.ok("docker swarm leave --force");
    }
    assert_eq!(etcd.ctl("get --prefix --keys-only /lab"), "");
}

#[lab::test(full)]
fn consul_and_zookeeper() {
    if skip_on_docker("Docker's managers have no external store") {
        return;
    }
    for kind in StoreServer::installed(&[StoreServer::Consul, StoreServer::ZooKeeper]) {
        let lab = TestLab::without_daemons(&[3]);
        let [h1, h2, h3] = lab.hosts();
        let store = Store::new(kind, &h3);
        let flag = format!("--swarm-store={}", store.location());
        for host in [&h1, &h2] {
            start_daemon(host, &[&flag]);
        }
        wait_until(20, "the store elects a leader", || {
            let line = format!("docker swarm init --advertise-addr={}", h1.addr);
            h1.sh(&line).status == 0
        });
        swarm_join_as("manager", &h2, &h1);
        h1.ok("docker network create -d overlay net");
        eventually_eq(10, "Leader Reachable".to_owned(), || manager_states(&h2));
        h1.kill_daemon().unwrap();
        wait_until(10, "the other manager leads", || {
            h2.sh("docker network rm net").status == 0
        });
        h1.start_daemon().unwrap();
        for host in [&h1, &h2] {
            host.ok("docker swarm leave --force");
        }
        lab.assert_clean();
    }
}

#[lab::test(full)]
fn a_swarm_forms_through_consul_and_is_one_engine() {
    if skip_on_docker("Docker's managers have no external store") {
        return;
    }
    if let Some(reason) = lab::missing_client("consul", "consul") {
        return lab::skip(&reason);
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let store = Store::new(StoreServer::Consul, &h1);
    let socket = h1.dir().join("swarm.sock");
    let store_flag = format!("--swarm-store={}", store.location());
    let endpoint_flag = format!("--swarm-endpoint=unix://{}", socket.display());
    let discovery = format!("--swarm-discovery={}", store.location());
    let networks = format!("--cluster-store={}", store.location());
    let of_all = [&discovery, &networks, "--cluster-advertise=eth0:2376"];
    start_daemon(&h2, &of_all);
    start_daemon(
        &h1,
        &[of_all, [&store_flag, &endpoint_flag, "--swarm-master"]].concat(),
    );
    share_busybox(&lab.all_hosts());
    let swarm = h1.with_socket(socket);
    eventually_eq(60, 2, || {
        swarm
            .sh("docker info")
            .stdout
            .matches("ready, active")
            .count()
    });
    assert_eq!(manager_states(&h1), "Leader");
    swarm.ok("docker network create app");
    run(&swarm, "web", "--network app");
    run(&swarm, "db", "--network app");
    assert_eq!(h2.ok("docker ps -q").lines().count(), 1);
    wait_until(60, "the containers reach each other", || {
        can_ping(&swarm, "web", "db") && can_ping(&swarm, "db", "web")
    });
    lab.assert_clean();
}
