//! Load balancing over a service's tasks behind its virtual IP.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::background::Background;
use crate::common::container::{can_ping, pid, resolve, run};
use crate::common::http_service::{HOSTNAME_SERVER, responders};
use crate::common::swarm::{CREATE_SERVICE, task_on, update_state, virtual_ips, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, wait_until};
use lab::Host;

/// The service's virtual IP on the network `app`.
fn virtual_ip(manager: &Host, service: &str) -> String {
    let list = virtual_ips(manager, service);
    let address = list[0].split('/').next().unwrap();
    assert!(address.parse::<std::net::Ipv4Addr>().is_ok(), "{list:?}");
    address.to_owned()
}

/// Short ids of the tasks that answer this many connections from the container.
fn tasks_reached(host: &Host, container: &str, to: &str, connections: usize) -> BTreeSet<String> {
    responders(host, &format!("docker exec {container}"), to, connections)
}

/// Waits until the container finds three tasks of `web`, and each answers at its own address.
#[track_caller]
pub fn wait_for_tasks(
    host: &Host,
    container: &str,
    look_up: fn(&Host, &str, &str) -> BTreeSet<String>,
) {
    wait_until(20, "all tasks resolve and answer", || {
        let tasks = look_up(host, container, "tasks.web");
        let answers = |task: &String| !tasks_reached(host, container, task, 1).contains("FAILED");
        tasks.len() == 3 && tasks.iter().all(answers)
    });
}

/// A swarm with the network `app`, a client on each host, and the service `web` with three tasks.
fn lab_with_service() -> TestLab {
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    hosts[0].ok("docker network create -d overlay --attachable app");
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --name web --network name=app,alias=site --replicas 3 {HOSTNAME_SERVER}"
    ));
    for (i, host) in hosts.iter().enumerate() {
        run(host, &format!("c{i}"), "--network app");
    }
    wait_for_replicas(20, &hosts[0], "web", "3/3");
    lab
}

#[lab::test(quick)]
fn virtual_ip_reaches_all_tasks_from_every_host() {
    if skip_on_docker("Docker's load balancer needs IPVS; `mixed_swarm::docker_ipvs` tests it") {
        return;
    }
    let lab = lab_with_service();
    let hosts = lab.all_hosts();
    let own = virtual_ip(&hosts[0], "web");
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        for name in ["web", "site", "web.app"] {
            eventually_eq(5, [own.clone()].into(), || resolve(host, &client, name));
        }
        wait_for_tasks(host, &client, resolve);
        assert!(!resolve(host, &client, "tasks.web").contains(&own));
        let seen = tasks_reached(host, &client, "web", 40);
        assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
        assert!(can_ping(host, &client, "web"), "ping from {}", host.name);
        // A task reaches its own service, too.
        let task = task_on(host, "web");
        let seen = tasks_reached(host, &task, "web", 40);
        assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
    }
    // A service in endpoint mode dnsrr has no virtual IP.
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --name plain --network app --endpoint-mode dnsrr --replicas 2 {HOSTNAME_SERVER}"
    ));
    wait_for_replicas(20, &hosts[0], "plain", "2/2");
    eventually_eq(5, 2, || resolve(&hosts[2], "c2", "plain").len());
    assert_eq!(
        resolve(&hosts[2], "c2", "plain"),
        resolve(&hosts[2], "c2", "tasks.plain")
    );
    hosts[0].ok("docker service rm web plain");
    for (i, host) in hosts.iter().enumerate() {
        eventually_eq(10, BTreeSet::new(), || {
            resolve(host, &format!("c{i}"), "web")
        });
    }
    lab.assert_clean();
}

#[lab::test(full, timed)]
fn no_connection_fails_during_scaling_and_updates() {
    if skip_on_docker("Docker's load balancer needs IPVS; `mixed_swarm::docker_ipvs` tests it") {
        return;
    }
    let lab = lab_with_service();
    let hosts = lab.all_hosts();
    let manager = &hosts[0];
    // Without a health check, a new task gets connections before it listens.
    manager.ok(
        "docker service update -d --update-parallelism 0 --health-cmd 'nc 127.0.0.1 80 </dev/null' \
         --health-start-period 30s --health-start-interval 200ms web",
    );
    eventually_eq(40, "completed".to_string(), || update_state(manager, "web"));
    for (i, host) in hosts.iter().enumerate() {
        wait_for_tasks(host, &format!("c{i}"), resolve);
    }
    let asking: Vec<Background> = hosts
        .iter()
        .enumerate()
        .map(|(i, host)| {
            let ask = "while sleep 0.05; do nc -w 3 web 80 </dev/null || echo FAILED; done";
            Background::start(host, &format!("docker exec c{i} sh -c '{ask}'"))
        })
        .collect();
    let answered = |at_least: usize| {
        for asking in &asking {
            let before = asking.output().lines().count();
            wait_until(10, "more connections are answered", || {
                asking.output().lines().count() >= before + at_least
            });
        }
    };
    answered(20);
    manager.ok("docker service scale -d web=1");
    wait_for_replicas(20, manager, "web", "1/1");
    eventually_eq(20, 1, || resolve(&hosts[2], "c2", "tasks.web").len());
    answered(20);
    manager.ok("docker service scale -d web=4");
    wait_for_replicas(20, manager, "web", "4/4");
    answered(20);
    manager.ok(
        "docker service update -d --force --update-parallelism 2 --update-order start-first web",
    );
    eventually_eq(40, "completed".to_string(), || update_state(manager, "web"));
    answered(20);
    for (asking, host) in asking.iter().zip(&hosts) {
        let failed = asking.output().lines().filter(|l| *l == "FAILED").count();
        assert_eq!(failed, 0, "from {}", host.name);
    }
    drop(asking);
    lab.assert_clean();
}

#[lab::test(full)]
fn balance_labels_choose_tasks() {
    if skip_on_docker("Docker has no labels for load balancing") {
        return;
    }
    let lab = lab_with_service();
    let hosts = lab.all_hosts();
    let manager = &hosts[0];
    let refused = manager.sh(&format!(
        "{CREATE_SERVICE} --name no --label pontoon.balance.prefer=rack --network app {HOSTNAME_SERVER}"
    ));
    assert_ne!(refused.status, 0);
    let text = "invalid label pontoon.balance.prefer=rack: want node, zone or any";
    assert!(refused.stderr.contains(text), "{}", refused.stderr);
    for (name, label) in [("near", "prefer=node"), ("sticky", "sticky=true")] {
        manager.ok(&format!(
            "{CREATE_SERVICE} --name {name} --label pontoon.balance.{label} --network app --mode global {HOSTNAME_SERVER}"
        ));
        wait_for_replicas(20, manager, name, "3/3");
    }
    let keeps = "busybox nc -ll -p 80 -e sh -c \"hostname; cat\"";
    manager.ok(&format!(
        "{CREATE_SERVICE} --name least --label pontoon.balance.leastconn=true --network app --mode global {keeps}"
    ));
    wait_for_replicas(20, manager, "least", "3/3");
    for (i, host) in hosts.iter().enumerate() {
        let client = format!("c{i}");
        for name in ["near", "sticky"] {
            wait_until(5, "all tasks resolve", || {
                resolve(host, &client, &format!("tasks.{name}")).len() == 3
            });
        }
        let mut own = task_on(host, "near");
        own.truncate(12);
        eventually_eq(5, BTreeSet::from([own]), || {
            tasks_reached(host, &client, "near", 20)
        });
        assert_eq!(tasks_reached(host, &client, "sticky", 20).len(), 1);
        // Six connections, one after the other, that all stay open.
        wait_until(5, "all tasks resolve", || {
            resolve(host, &client, "tasks.least").len() == 3
        });
        let open = "for i in $(seq 6); do (sleep 20 | nc least 80 >/tmp/$i &) >/dev/null 2>&1; \
            for n in $(seq 100); do test -s /tmp/$i && break; sleep 0.05; done; done; cat /tmp/?";
        let held = host.ok(&format!("docker exec {client} sh -c '{open}'"));
        let mut tasks = BTreeMap::<&str, usize>::new();
        for task in held.lines() {
            *tasks.entry(task).or_default() += 1;
        }
        assert_eq!(tasks.values().collect::<Vec<_>>(), [&2, &2, &2], "{held}");
        assert_eq!(tasks_reached(host, &client, "web", 40).len(), 3);
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn virtual_ip_works_while_the_daemon_is_down() {
    if skip_on_docker("Docker's load balancer needs IPVS; `mixed_swarm::docker_ipvs` tests it") {
        return;
    }
    let lab = lab_with_service();
    let hosts = lab.all_hosts();
    wait_for_tasks(&hosts[2], "c2", resolve);
    let own = virtual_ip(&hosts[0], "web");
    let pid = pid(&hosts[2], "c2");
    hosts[2].kill_daemon().unwrap();
    // `docker exec` does not work without the daemon, so enter the container's cgroup and namespace.
    let group = hosts[2].ok(&format!("grep ^0:: /proc/{pid}/cgroup | cut -d: -f3"));
    let ask = format!(
        "for g in /sys/fs/cgroup/unified{group} /sys/fs/cgroup{group}; do test -d $g && echo $$ >$g/cgroup.procs && break; done; \
         for i in $(seq 40); do nsenter -t {pid} -n busybox nc -w 2 {own} 80 </dev/null || echo FAILED; done"
    );
    let seen: BTreeSet<String> = hosts[2].ok(&ask).lines().map(str::to_owned).collect();
    assert!(seen.len() == 3 && !seen.contains("FAILED"), "{seen:?}");
    start_daemon(&hosts[2], &[]);
    assert_eq!(tasks_reached(&hosts[2], "c2", "web", 40).len(), 3);
    assert!(can_ping(&hosts[2], "c2", "web"));
    lab.assert_clean();
}

/// Answers each datagram at port 7 with its first argument, in both families.
const UDP_SERVER: &str = "import socket, sys
s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
s.bind(('::', 7))
print('listening', flush=True)
while True: s.sendto(sys.argv[1].encode() * 1000, s.recvfrom(9999)[1])";
/// Sends a datagram in fragments from a connected socket, and prints the first byte of the answer or the error.
const UDP_CLIENT: &str = "import socket, sys, time
s = socket.socket(socket.getaddrinfo(sys.argv[1], 7)[0][0], socket.SOCK_DGRAM)
s.settimeout(0.3)
s.connect((sys.argv[1], int(sys.argv[2])))
for _ in range(int(sys.argv[3])):
    try: s.send(b'?' * 3000); print(s.recv(9999)[:1].decode(), flush=True)
    except OSError as e: print(type(e).__name__, flush=True)
    time.sleep(0.05)";

/// A shell command that runs a Python script of the host in a container's network namespace and cgroup.
fn python(host: &Host, container: &str, script: &str, arguments: &str) -> String {
    let file = host.dir().join(format!("script-{}.py", script.len()));
    std::fs::write(&file, script).unwrap();
    let (pid, file) = (pid(host, container), file.display());
    let group = format!(
        "$(ls -d /sys/fs/cgroup{{/unified,}}$(sed -n s/^0:://p /proc/{pid}/cgroup) 2>/dev/null)"
    );
    format!(
        "bash -c 'echo $$ >{group}/cgroup.procs; exec nsenter -t {pid} -n python3 {file} {arguments}'"
    )
}

/// Waits for the script's first line: on an emulated CPU, Python takes many seconds to start. The
/// next call rewrites the script's file, which Python must have read by then.
fn start_python(host: &Host, container: &str, script: &str, arguments: &str) -> Background {
    let process = Background::start(host, &python(host, container, script, arguments));
    wait_until(60, "Python has started", || !process.output().is_empty());
    process
}

#[lab::test(full)]
fn sockets_and_gateways_reach_a_service_at_an_address_that_no_task_has() {
    if skip_on_docker("Docker's load balancer needs IPVS; `mixed_swarm::docker_ipvs` tests it") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable --ipv6 --subnet 10.8.0.0/24 --subnet fd08::/64 app");
    // It listens at its own addresses only.
    let server = "for a in \\$(ip -o a | grep -o '10.8.0.[0-9]*/\\|fd08[^/]*' | sed 's/fd.*/[&]/; s,/,,'); \
        do httpd -p \\$a:80 -h /bin; done; sleep 3600";
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network app --constraint node.role==manager busybox sh -c \"{server}\""
    ));
    wait_for_replicas(20, &h1, "web", "1/1");
    // `far` is behind `gateway`, which masquerades.
    h2.ok("docker network create --ipv6 --subnet 10.9.0.0/24 --subnet fd09::/64 vpn");
    let forward = "--sysctl net.ipv4.ip_forward=1 --sysctl net.ipv6.conf.all.forwarding=1";
    run(
        &h2,
        "gateway",
        &format!("--network name=vpn,ip=10.9.0.2,ip6=fd09::2 --network app {forward}"),
    );
    run(&h2, "far", "--network vpn");
    let enter = |container| format!("nsenter -t {} -n", pid(&h2, container));
    h2.ok(&format!(
        "{} nft 'add table inet t; add chain inet t c {{ type nat hook postrouting priority 100; }}; add rule inet t c masquerade'
         {1} ip route add 10.8.0.0/24 via 10.9.0.2 && {1} ip route add fd08::/64 via fd09::2",
        enter("gateway"),
        enter("far")
    ));
    let addresses = virtual_ips(&h1, "web");
    let addresses: Vec<&str> = addresses
        .iter()
        .filter_map(|a| a.split('/').next())
        .collect();
    assert_eq!(addresses.len(), 2);
    let task = task_on(&h1, "web");
    let interfaces = h1.ok(&format!("docker exec {task} ip address"));
    let serve = |name| start_python(&h1, &task_on(&h1, "web"), UDP_SERVER, name);
    let mut server = serve("1");
    let mut clients = Vec::new();
    for address in addresses {
        assert!(
            !interfaces.contains(&format!(" {address}/")),
            "{interfaces}"
        );
        wait_until(10, "the service answers", || can_ping(&h2, "far", address));
        assert!(can_ping(&h1, &task, address));
        let url = match address.contains(':') {
            true => format!("http://[{address}]/busybox"),
            false => format!("http://{address}/busybox"),
        };
        h2.ok(&format!(
            "docker exec far sh -c 'timeout 20 wget -qO- {url} | cmp - /bin/busybox'"
        ));
        // The first datagram may only teach the client the path's MTU.
        let closed = h2.ok(&python(&h2, "far", UDP_CLIENT, &format!("{address} 9 3")));
        assert!(closed.ends_with("ConnectionRefusedError"), "{closed}");
        for container in ["far", "gateway"] {
            let arguments = format!("{address} 7 9999");
            clients.push(start_python(&h2, container, UDP_CLIENT, &arguments));
        }
    }
    let all_hear = |name: &str| {
        for client in &clients {
            eventually_eq(10, Some(name.to_owned()), || {
                client.output().lines().last().map(str::to_owned)
            });
        }
    };
    all_hear("1");
    assert_eq!(
        h1.ok(&format!("nsenter -t {} -n conntrack -C", pid(&h1, &task))),
        "0"
    );
    for name in ["2", "3"] {
        drop(server);
        let former = h1.ok("docker ps -q");
        h1.ok("docker service update -d --force web");
        wait_until(40, "the task is replaced", || {
            ![former.as_str(), ""].contains(&h1.ok("docker ps -q").as_str())
        });
        server = serve(name);
        all_hear(name);
    }
    drop((clients, server));
    lab.assert_clean();
}

/// Sends datagrams to its arguments. Each flow gets three, and new flows begin all the time.
const UDP_FLOWS: &str = "import socket, sys, time
to = [(socket.socket(socket.getaddrinfo(a, 7)[0][0], socket.SOCK_DGRAM), a) for a in sys.argv[1:]]
print('sending', flush=True)
for port in range(10_000_000):
    time.sleep(0.00001)
    for s, address in to:
        for age in 0, 100, 1000: s.sendto(b'?', (address, 1 + (port - age) % 60000))";
/// Sends one datagram from port 5000 to port 7 of its argument, and prints the error.
const ONE_DATAGRAM: &str = "import socket, sys
s = socket.socket(socket.getaddrinfo(sys.argv[1], 7)[0][0], socket.SOCK_DGRAM)
s.settimeout(float(sys.argv[2]))
s.bind(('', 5000))
s.connect((sys.argv[1], 7))
try: s.send(b'?'); s.recv(1)
except OSError as e: print(type(e).__name__)";

/// One host with the service `web` and the container `client`, whose packets to the service are routed.
struct RoutedClient {
    lab: TestLab,
    /// The service's IPv4 and IPv6 address.
    addresses: Vec<String>,
    /// Runs a command in the network's namespace.
    router: String,
}

impl RoutedClient {
    fn new() -> Self {
        let lab = TestLab::swarm(&[1]);
        let [h1] = lab.hosts();
        h1.ok("docker network create -d overlay --attachable --ipv6 --subnet 10.8.0.0/24 --subnet fd08::/64 app");
        h1.ok(&format!(
            "{CREATE_SERVICE} --name web --network app {HOSTNAME_SERVER}"
        ));
        wait_for_replicas(20, &h1, "web", "1/1");
        let network = "--network name=app,ip=10.8.0.99,ip6=fd08::99";
        run(&h1, "client", &format!("{network} --cap-add NET_ADMIN"));
        let id = h1.ok("docker network inspect -f '{{.Id}}' app");
        let namespace = h1.dir().join(format!("exec/netns/ov-{}", &id[..10]));
        let router = format!("nsenter --net={}", namespace.display());
        let mut addresses = virtual_ips(&h1, "web");
        for address in &mut addresses {
            address.truncate(address.find('/').unwrap());
        }
        addresses.sort();
        Self {
            lab,
            addresses,
            router,
        }
    }

    #[track_caller]
    fn stop_the_task(&self) {
        let [h1] = self.lab.hosts();
        h1.ok("docker service scale -d web=0");
        for address in &self.addresses {
            wait_until(40, "the bridge has the service's address", || {
                let own = h1.ok(&format!("{} ip address", self.router));
                own.contains(&format!(" {address}/"))
            });
        }
    }

    #[track_caller]
    fn assert_no_loop(&self) {
        let [h1] = self.lab.hosts();
        let count = format!("{} grep lo: /proc/net/dev", self.router);
        wait_until(10, "no packet circles", || {
            h1.ok(&count) == h1.ok(&format!("sleep 0.3; {count}"))
        });
    }
}

/// Runs alone: before Linux 6.12, this test's datagrams use up the ICMP errors of all namespaces.
#[lab::test(full, alone)]
fn no_packet_circles_after_the_last_task_has_stopped() {
    if skip_on_docker("Docker's load balancer needs IPVS; `mixed_swarm::docker_ipvs` tests it") {
        return;
    }
    let setup = RoutedClient::new();
    let [h1] = setup.lab.hosts();
    let mut sender = start_python(&h1, "client", UDP_FLOWS, &setup.addresses.join(" "));
    setup.stop_the_task();
    // The flows that began during the change send again.
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(sender.status(), None, "{}", sender.output());
    drop(sender);
    setup.assert_no_loop();
    setup.lab.assert_clean();
}

#[lab::test(full)]
fn no_packet_circles_if_its_flow_leads_back_to_the_router() {
    if skip_on_docker("the table of flows is Pontoon's") {
        return;
    }
    let setup = RoutedClient::new();
    let [h1] = setup.lab.hosts();
    // A packet can leave such an entry behind while the flows of its task are reset.
    let flow = format!("10.8.0.99 . {0} . udp . 5001 . 7 : {0}", setup.addresses[0]);
    let nft = format!("{} nft", setup.router);
    h1.ok(&format!(
        "{nft} 'add element ip pontoon-routed flows {{ {flow} }}'"
    ));
    setup.stop_the_task();
    wait_until(20, "the flow is forgotten", || {
        !h1.ok(&format!("{nft} list map ip pontoon-routed flows"))
            .contains(" 5001 ")
    });
    let families = [("ip", "10.8.0.99", "127.0.0.1"), ("ip6", "fd08::99", "::1")];
    for (service, (family, client, loopback)) in setup.addresses.iter().zip(families) {
        let lead_to = |next_hop: &str| {
            let flow = format!("{client} . {service} . udp . 5000 . 7 : {next_hop}");
            h1.ok(&format!(
                "{nft} 'add element {family} pontoon-routed flows {{ {flow} }}'"
            ));
        };
        let send = |seconds: u32| {
            let arguments = format!("{service} {seconds}");
            h1.ok(&python(&h1, "client", ONE_DATAGRAM, &arguments))
        };
        // Such a flow is forgotten.
        lead_to(service);
        assert_eq!(send(10), "ConnectionRefusedError");
        // In any other loop, the TTL runs out.
        lead_to(loopback);
        assert_eq!(send(1), "TimeoutError");
        setup.assert_no_loop();
    }
    setup.lab.assert_clean();
}
