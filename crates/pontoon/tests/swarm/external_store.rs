//! Networks that hosts share without a swarm, by a key-value store.

use lab::{Host, StoreServer};

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, pid, resolve, run};
use crate::common::many_containers::start_and_remove_many;
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, wait_until,
};

/// The store's server and the flags with which daemons use it.
pub struct Store {
    kind: StoreServer,
    host: Host,
    server: Option<Background>,
}

impl Store {
    pub fn new(kind: StoreServer, host: &Host) -> Self {
        let mut store = Self {
            kind,
            host: host.clone(),
            server: None,
        };
        store.start();
        store
    }

    fn start(&mut self) {
        let dir = self.host.dir().join(self.kind.scheme());
        let line = self.kind.command(&dir, (self.host.addr, 2379).into());
        self.server = Some(Background::start_for(1200, &self.host, &line));
        let address = self.host.addr;
        let connect = match self.kind {
            // It listens before it has stored its membership, and never recovers if it is killed then.
            StoreServer::Etcd | StoreServer::EtcdV2 => {
                format!("curl -sf http://{address}:2379/health")
            }
            _ => format!("bash -c 'exec 3<>/dev/tcp/{address}/2379'"),
        };
        eventually_eq(20, 0, || self.host.sh(&connect).status);
    }

    fn stop(&mut self) {
        self.server = None;
    }

    pub fn location(&self) -> String {
        format!("{}://{}:2379/lab", self.kind.scheme(), self.host.addr)
    }

    fn start_daemon(&self, host: &Host) {
        let store = format!("--cluster-store={}", self.location());
        let options = "--cluster-store-opt=discovery.ttl=3";
        start_daemon(host, &[&store, "--cluster-advertise=eth0:2376", options]);
        host.import_busybox().unwrap();
    }
}

/// Waits until the containers reach each other by name.
fn wait_for_pings(pairs: &[(&Host, &str, &str)]) {
    for (host, from, to) in pairs {
        wait_until(15, &format!("{from} reaches {to}"), || {
            can_ping(host, from, to)
        });
    }
}

fn names_gone(host: &Host, from: &str, name: &str) {
    wait_until(40, &format!("{name} is forgotten"), || {
        resolve(host, from, name).is_empty()
    });
}

/// Hosts come, fail and return, and so does the store.
#[lab::test(full, busy)]
fn etcd() {
    if skip_on_docker("Pontoon's layout of the store is not Docker's") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    let mut store = Store::new(StoreServer::Etcd, &h1);
    store.start_daemon(&h1);
    store.start_daemon(&h2);
    let info = "curl -s --unix-socket ${DOCKER_HOST#unix://} http://d/info | jq -r .ClusterStore,.ClusterAdvertise";
    let expected = format!("etcd://{0}:2379/lab\n{0}:2376", h1.addr);
    assert_eq!(h1.ok(info), expected);

    h1.ok("docker network create -d overlay --subnet 10.99.7.0/24 app");
    eventually_eq(5, "global".to_owned(), || {
        h2.ok("docker network ls -f name=app --format '{{.Scope}}'")
    });
    run(&h1, "c1", "--network app --network-alias one");
    run(&h2, "c2", "--network app --network-alias two");
    wait_for_pings(&[(&h1, "c1", "c2"), (&h2, "c2", "one")]);
    let chosen = h1.sh("docker run --rm --network app --ip 10.99.7.1 busybox true");
    assert!(
        chosen.stderr.contains("Address already in use"),
        "{chosen:?}"
    );
    let swarm = h1.sh("docker swarm init");
    assert!(
        swarm.stderr.contains("incompatible with swarm mode"),
        "{swarm:?}"
    );

    // Another host is added, whose daemon runs already.
    let config = h3.dir().join("daemon.json.d");
    std::fs::write(&config, "{}").unwrap();
    start_daemon(&h3, &[&format!("--config-file={}", config.display())]);
    h3.import_busybox().unwrap();
    let settings = format!(
        r#"{{"cluster-store": "{}", "cluster-advertise": "{}:2376", "cluster-store-opts": {{"discovery.ttl": "3"}}}}"#,
        store.location(),
        h3.addr
    );
    std::fs::write(&config, settings).unwrap();
    h3.ok(&format!("kill -HUP {}", h3.daemon_pid().unwrap()));
    eventually_eq(5, "app".to_owned(), || {
        h3.ok("docker network ls -f driver=overlay --format '{{.Name}}'")
    });
    run(&h3, "c3", "--network app");
    wait_for_pings(&[(&h3, "c3", "two"), (&h1, "c1", "c3")]);
    let used = h3.sh("docker network rm app");
    assert!(used.stderr.contains("has active endpoints"), "{used:?}");

    // Without the store, all that runs goes on, and so does a daemon that restarts.
    let pings = PingMonitor::start(&h1, "c1", &address(&h2, "c2", "app"));
    store.stop();
    let failed = h1.sh("docker run --rm --network app busybox true");
    assert!(failed.stderr.contains("unavailable"), "{failed:?}");
    let failed = h1.sh("docker network create -d overlay other");
    assert!(failed.stderr.contains("unavailable"), "{failed:?}");
    h2.restart_daemon().unwrap();
    wait_for_pings(&[(&h2, "c2", "one"), (&h1, "c1", "two")]);
    h2.ok("docker network ls && docker run --rm busybox true");
    store.start();
    wait_until(15, "containers start again", || {
        h2.sh("docker run --rm --network app busybox ping -c1 -W1 c1")
            .status
            == 0
    });
    assert_eq!(pings.lost(), Vec::<String>::new());

    // A host that is cut off is forgotten, and returns.
    lab.network().partition(&["h3"]).unwrap();
    names_gone(&h1, "c1", "c3");
    lab.network().heal().unwrap();
    wait_for_pings(&[(&h1, "c1", "c3"), (&h3, "c3", "two")]);

    // So is one without power. Its containers start again at other addresses or the same.
    h3.power_off().unwrap();
    names_gone(&h1, "c1", "c3");
    h3.start_daemon().unwrap();
    h3.ok("docker start c3");
    wait_for_pings(&[(&h1, "c1", "c3")]);

    start_and_remove_many(&lab.hosts::<3>(), 200, "app");
    remove_all(&[&h1, &h2, &h3]);
    let keys = "curl -s http://127.0.0.1:2379/v3/kv/range -d '{\"key\":\"L2xhYi8=\",\"range_end\":\"L2xhYjA=\",\"keys_only\":true}' \
                | jq -r '.kvs[].key' | while read key; do echo $key | base64 -d; echo; done";
    let keys = keys.replace("127.0.0.1", &h1.addr.to_string());
    let expected = ["hosts/h1", "hosts/h2", "hosts/h3", "networks/all"];
    let expected = expected.map(|key| format!("/lab/{key}")).join("\n");
    eventually_eq(5, expected, || h1.ok(&keys));
    drop(store);
    lab.assert_clean();
}

fn remove_all(hosts: &[&Host]) {
    for host in hosts {
        host.ok("docker rm -f $(docker ps -aq)");
    }
    hosts[0].ok("docker network rm app");
    for host in hosts {
        eventually_eq(5, String::new(), || {
            host.ok("docker network ls -q -f driver=overlay")
        });
    }
}

/// The same daemons move from one store to the other.
#[lab::test(full)]
fn consul_and_zookeeper() {
    if skip_on_docker("Pontoon's layout of the store is not Docker's") {
        return;
    }
    for kind in StoreServer::installed(&[StoreServer::Consul, StoreServer::ZooKeeper]) {
        let lab = TestLab::without_daemons(&[2]);
        let [h1, h2] = lab.hosts();
        let mut store = Store::new(kind, &h1);
        store.start_daemon(&h1);
        store.start_daemon(&h2);
        wait_until(20, "the network is created", || {
            h1.sh("docker network create -d overlay app").status == 0
        });
        // The store may have answered only one of them yet.
        wait_until(20, "both hosts are registered", || {
            h2.sh("docker run --rm --network app busybox true").status == 0
        });
        run(&h1, "c1", "--network app --network-alias one");
        run(&h2, "c2", "--network app");
        wait_for_pings(&[(&h1, "c1", "c2"), (&h2, "c2", "one")]);
        store.stop();
        wait_for_pings(&[(&h1, "c1", "c2")]);
        store.start();
        for host in [&h2, &h1] {
            wait_until(20, "containers start again", || {
                host.sh("docker run --rm --network app busybox ping -c1 -W1 c1")
                    .status
                    == 0
            });
        }
        start_and_remove_many(&lab.hosts::<2>(), 8, "app");
        remove_all(&[&h1, &h2]);
        lab.assert_clean();
    }
}

#[lab::test(full)]
fn containers_keep_names_and_addresses_while_their_daemon_is_away() {
    if skip_on_docker("nobody stands in for Docker's daemon") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let store = Store::new(StoreServer::Etcd, &lab.outside());
    let flag = format!("--cluster-store={}", store.location());
    for host in [&h1, &h2] {
        start_daemon(host, &[&flag, "--cluster-advertise=eth0:2376"]);
        host.import_busybox().unwrap();
    }
    h1.ok("docker network create -d overlay --subnet 10.99.7.0/24 app");
    run(&h2, "stays", "--network app");
    run(&h2, "exits", "--network app");
    run(&h1, "client", "--network app");
    wait_for_pings(&[(&h1, "client", "stays"), (&h1, "client", "exits")]);
    let kept = address(&h2, "stays", "app");
    let exits = pid(&h2, "exits");
    let pings = PingMonitor::start(&h1, "client", &kept);

    // The test ends each former lease itself, instead of waiting a minute for that.
    let etcdctl = format!("ETCDCTL_API=3 etcdctl --endpoints {}:2379", store.host.addr);
    let leases = |keys: &str| {
        h1.ok(&format!(
            "{etcdctl} get -w fields {keys} | awk '/^\"Lease\"/ {{print $3}}'"
        ))
    };
    let hand_over = |change: &dyn Fn()| {
        let former = leases("/lab/hosts/h2");
        change();
        wait_until(60, "the records have another lease", || {
            !leases("--prefix /lab").contains(&former)
        });
        h1.sh(&format!("{etcdctl} lease revoke $(printf %x {former})"));
        assert!(can_ping(&h1, "client", "stays"));
    };
    hand_over(&|| h2.stop_daemon().unwrap());
    let taken = h1.sh(&format!(
        "docker run --rm --network app --ip {kept} busybox true"
    ));
    assert!(taken.stderr.contains("Address already in use"), "{taken:?}");
    run(&h1, "new", "--network app");
    wait_for_pings(&[(&h1, "new", "stays")]);
    h2.ok(&format!("kill -9 {exits}"));
    names_gone(&h1, "client", "exits");
    hand_over(&|| h2.start_daemon().unwrap());
    assert_eq!(pings.lost(), [""; 0]);
    drop(store);
    lab.assert_clean();
}

#[lab::test(full)]
fn doctor_names_a_container_whose_address_another_host_has_taken() {
    if skip_on_docker("Docker never takes an address from a host that is gone") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let store = Store::new(StoreServer::Etcd, &lab.outside());
    store.start_daemon(&h1);
    store.start_daemon(&h2);
    h1.ok("docker network create -d overlay --subnet 10.99.7.0/30 app");
    run(&h2, "former", "--network app");
    let route = format!("blackhole {}", store.host.addr);
    h2.ok(&format!("ip route add {route}"));
    wait_until(40, "h1 takes the only address", || {
        h1.sh("docker run -d --name new --stop-timeout 0 --network app busybox sleep 1d || docker rm new");
        !h1.ok("docker ps -q").is_empty()
    });
    h2.ok(&format!("ip route del {route}"));
    let findings = || h2.sh(&format!("{} doctor", binary().display())).stdout;
    wait_until(60, "doctor names the container", || {
        findings().contains("another host has taken the address of former")
    });
    wait_until(20, "the host waits for nothing", || {
        !findings().contains("is waiting")
    });
    let explained = h2.sh(&format!(
        "{} network explain former 10.99.7.1",
        binary().display()
    ));
    assert!(
        explained
            .stdout
            .contains("another host has taken the address of former"),
        "{}",
        explained.stdout
    );
    h1.ok("docker rm -f new");
    h2.ok("docker stop former");
    wait_until(20, "the container starts again", || {
        h2.sh("docker start former").status == 0
    });
    assert!(!findings().contains("another host has taken"));
    drop(store);
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_keep_addresses_that_a_restored_store_gives_to_another_host() {
    if skip_on_docker("Docker does not write its records back") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let outside = lab.outside();
    let mut store = Store::new(StoreServer::Etcd, &outside);
    store.start_daemon(&h1);
    store.start_daemon(&h2);
    let mut while_stopped = |line: &str| {
        store.stop();
        outside.ok(&format!("cd {}; {line}", outside.dir().display()));
        store.start();
    };
    h1.ok("docker network create -d overlay --subnet 10.99.7.0/24 app");
    run(&h1, "old1", "--network app --ip 10.99.7.11");
    run(&h2, "old2", "--network app --ip 10.99.7.12");
    while_stopped("cp -a etcd backup");
    h1.ok("docker rm -f old1");
    h2.ok("docker rm -f old2");
    let start = |host: &Host, name: &str, address: &str| {
        host.sh(&format!(
            "docker rm -f {name}; docker run -d --name {name} --stop-timeout 0 --network app --ip {address} busybox sleep 1d"
        ))
    };
    wait_until(40, "c1 starts", || {
        start(&h1, "c1", "10.99.7.12").status == 0
    });
    wait_until(40, "c2 starts", || {
        start(&h2, "c2", "10.99.7.11").status == 0
    });
    let logs = || [&h1, &h2].map(|host| std::fs::read_to_string(host.log()).unwrap());
    while_stopped("rm -r etcd && mv backup etcd");
    wait_until(
        40,
        "a host finds its address reserved for the other",
        || logs().concat().contains("another host has taken"),
    );
    // h1 may compare its records only while h2 waits for that.
    for host in [&h1, &h2, &h1] {
        wait_until(20, "the warning ends", || {
            !host
                .ok("docker info 2>&1")
                .contains("another host has taken")
        });
    }
    wait_for_pings(&[(&h1, "c1", "c2"), (&h2, "c2", "c1")]);
    for (host, address) in [(&h1, "10.99.7.11"), (&h2, "10.99.7.12")] {
        let refusal = start(host, "twin", address).stderr;
        assert!(refusal.contains("Address already in use"), "{refusal}");
    }
    drop(store);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_host_follows_the_address_of_its_interface() {
    if skip_on_docker("Docker keeps the address that it started with") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let store = Store::new(StoreServer::Etcd, &lab.outside());
    // With the usual time, the former record would stand in the way for a minute.
    let flag = format!("--cluster-store={}", store.location());
    for host in [&h1, &h2] {
        start_daemon(host, &[&flag, "--cluster-advertise=eth0:2376"]);
        host.import_busybox().unwrap();
    }
    h1.ok("docker network create -d overlay app");
    run(&h1, "c1", "--network app");
    run(&h2, "c2", "--network app");
    crate::common::swarm::change_address(&h2, 99);
    wait_for_pings(&[(&h1, "c1", "c2"), (&h2, "c2", "c1")]);
    // The daemon starts before the interface has an address.
    h2.stop_daemon().unwrap();
    let gateway = h2.ok("ip -4 route show default | cut -d' ' -f3; ip -4 address flush dev eth0");
    h2.start_daemon().unwrap();
    let warnings = || h2.ok("docker info -f '{{.Warnings}}'");
    wait_until(5, "docker info says what is missing", || {
        warnings().contains(
            "--cluster-store is waiting: the interface of --cluster-advertise has no address",
        )
    });
    h2.ok(&format!(
        "ip address add {}/24 dev eth0 && ip route add default via {gateway}",
        h2.addr
    ));
    wait_for_pings(&[(&h1, "c1", "c2"), (&h2, "c2", "c1")]);
    assert!(!warnings().contains("waiting"), "{}", warnings());

    // After a boot, the record of the former address is still there. Containers wait for its end.
    let id = h2.ok("docker update --restart always c2 >/dev/null && docker info -f '{{.ID}}'");
    h2.power_off().unwrap();
    let etcdctl = format!("ETCDCTL_API=3 etcdctl --endpoints {}:2379", store.host.addr);
    let former = format!(r#"{{"id": "{id}", "address": "198.18.1.99", "boot": "former"}}"#);
    h1.ok(&format!("{etcdctl} put /lab/hosts/h2 '{former}'"));
    h2.start_daemon().unwrap();
    let start = "curl -s -w '%{http_code}' -X POST --unix-socket ${DOCKER_HOST#unix://} http://d/containers/c2/start";
    wait_until(60, "the failure counts as temporary", || {
        let answer = h2.ok(start);
        answer.contains("waiting for its record to expire") && answer.ends_with("503")
    });
    h1.ok(&format!("{etcdctl} del /lab/hosts/h2"));
    wait_until(60, "c2 runs again", || can_ping(&h1, "c1", "c2"));
    drop(store);
    lab.assert_clean();
}

#[lab::test(full)]
fn no_packet_is_lost_when_the_store_is_restored_from_a_backup() {
    if skip_on_docker("Docker does not write its records back") {
        return;
    }
    let restore = |kind: StoreServer| {
        let lab = TestLab::without_daemons(&[2]);
        let [h1, h2] = lab.hosts();
        let outside = lab.outside();
        let mut store = Store::new(kind, &outside);
        // The usual time of a lease, so that no host notices by its renewal.
        let flag = format!("--cluster-store={}", store.location());
        let mut while_stopped = |line: &str| {
            store.stop();
            outside.ok(&format!(
                "cd {}; store={}; {line}",
                outside.dir().display(),
                kind.scheme()
            ));
            store.start();
        };
        while_stopped("cp -a $store backup");
        for (host, name) in [(&h1, "c1"), (&h2, "c2")] {
            start_daemon(host, &[&flag, "--cluster-advertise=eth0:2376"]);
            host.import_busybox().unwrap();
            wait_until(30, "the host shares the network", || {
                host.sh("docker network create -d overlay app; docker run --rm --network app busybox true").status == 0
            });
            run(host, name, "--network app");
        }
        wait_for_pings(&[(&h1, "c1", "c2")]);
        let pings = PingMonitor::start(&h1, "c1", &address(&h2, "c2", "app"));
        while_stopped("rm -r $store && mv backup $store");
        wait_until(15, "the hosts have written their records back", || {
            [&h1, &h2].iter().all(|host| {
                std::fs::read_to_string(host.log())
                    .unwrap()
                    .contains("writing them again")
            })
        });
        wait_until(10, "a new container is reached", || {
            h2.sh("docker run --rm --network app busybox ping -c1 -W1 c1")
                .status
                == 0
        });
        assert_eq!(pings.lost(), [""; 0], "{kind:?}");
        drop(store);
        lab.assert_clean();
    };
    StoreServer::installed(&StoreServer::ALL)
        .into_iter()
        .for_each(restore);
}
