//! On each path to a service, a flow stays with its task, or is reset when that is gone. None hangs.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::PathBuf;

use lab::Host;

use crate::common::anywhere::switch_on;
use crate::common::background::Background;
use crate::common::container::{can_ping, pid, run};
use crate::common::dns_server::dig_short;
use crate::common::flows::{self, flows, mounts};
use crate::common::swarm::{CREATE_SERVICE, task_on, update_state, virtual_ips, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, eventually_eq, is_docker, kernel_has_ipvs, skip_on_docker, start_daemon,
    wait_for_listener, wait_until,
};

const PORTS: &str = "-p 8080:80 -p 8080:80/udp";

fn create_server(manager: &Host, options: &str) {
    manager.ok(&format!(
        "{CREATE_SERVICE} --name web {PORTS} {options} {} busybox {}",
        mounts(&[]),
        flows("serve")
    ));
}

fn wait_for_port(client: &Host, nodes: &[&Host]) {
    for node in nodes {
        let ask = format!("echo | busybox nc -w 2 {} 8080", node.addr);
        wait_until(60, "the port answers", || {
            !client.sh(&ask).stdout.is_empty()
        });
    }
}

fn wait_until_ready(client: &mut Background) {
    wait_until(180, "the flows are open", || {
        client.lines() > 0 || client.status().is_some()
    });
    assert_eq!(client.output(), "ready\n");
}

fn faults_of(mut client: Background) -> String {
    wait_until(180, "the client ends", || client.status().is_some());
    let faults = client.output().replacen("ready", "", 1).trim().to_owned();
    assert!(client.status() == Some(0) || !faults.is_empty());
    faults
}

/// Starts a container on both networks, and returns its process.
fn join(host: &Host, name: &str, options: &str) -> String {
    run(host, name, &format!("--network plain {options}"));
    host.ok(&format!("docker network connect secret {name}"));
    pid(host, name)
}

/// Clients on all paths. They run on one host, or ask its port.
struct Table {
    host: Host,
    outside: Host,
    client_pid: String,
    /// The process of a container that may forward packets. See [`Self::gateway`].
    gateway_pid: OnceCell<String>,
    /// The service's addresses with their port, on the plain and on the encrypted network.
    targets: String,
    folder: PathBuf,
}

impl Table {
    /// Starts the clients' container on `host`, and a service with these options whose two tasks run on `servers`.
    fn new(lab: &TestLab, host: &Host, options: &str, servers: &[&Host]) -> Self {
        let manager = &lab.all_hosts()[0];
        let mut queries = vec!["web.plain", "web.secret"];
        let mut ipv6 = "";
        // Frequent checks would take all the time of the emulated machine that dockerd needs for IPVS.
        let mut health = "--health-interval 45s --health-start-interval 15s --health-timeout 5m";
        if !is_docker() {
            health = "--health-interval 2s";
            queries.push("web.plain AAAA");
            ipv6 = "--ipv6 --subnet fd64::/64";
        }
        manager.ok(&format!(
            "docker network create -d overlay --attachable --subnet 10.64.0.0/24 {ipv6} plain"
        ));
        manager.ok("docker network create -d overlay --attachable -o encrypted secret");
        let client_pid = join(host, "client", "");
        create_server(
            manager,
            &format!(
                "--replicas 2 --network plain --network secret --restart-delay 100ms {options} \
             --health-cmd 'test ! -e /sick && nc 127.0.0.1 80 </dev/null' {health} --health-retries 1 --health-start-period 5m"
            ),
        );
        let mut table = Table {
            client_pid,
            gateway_pid: OnceCell::new(),
            targets: String::new(),
            folder: host.dir(),
            host: host.clone(),
            outside: lab.outside(),
        };
        host.ok("ip address add fd99::1/64 dev eth0 nodad");
        table.settled(servers, 2);
        for query in queries {
            table.targets += &format!(" {}:80", dig_short(host, &table.client_pid, query));
        }
        table
    }

    /// Starts the container at the first call. From then on, the tasks use conntrack for routed flows.
    fn gateway(&self) -> &str {
        self.gateway_pid
            .get_or_init(|| join(&self.host, "gateway", "--cap-add NET_ADMIN"))
    }

    /// Waits until these hosts run `count` healthy tasks and the clients' names have no others. Returns their host names.
    fn settled(&self, hosts: &[&Host], count: usize) -> String {
        let list = "docker ps -q -f name=web | xargs -r docker inspect -f '{{.Config.Hostname}} {{.NetworkSettings.Networks.plain.IPAddress}}'";
        let mut names = String::new();
        wait_until(240, "the tasks have changed", || {
            let listed = String::from_iter(hosts.iter().map(|host| host.sh(list).stdout));
            let (tasks, addresses): (Vec<_>, BTreeSet<_>) = listed
                .lines()
                .filter_map(|line| line.split_once(' '))
                .unzip();
            names = tasks.join(" ");
            let known = dig_short(&self.host, &self.client_pid, "tasks.web.plain");
            tasks.len() == count && addresses == known.split_whitespace().collect()
        });
        names
    }

    /// Holds flows on all paths through an event, which returns the tasks that are left.
    fn row(&self, name: &str, event: impl FnOnce() -> String) {
        let file = self.folder.join(name);
        let hold = |protocols, targets: &str| {
            flows(&format!("hold {} {protocols} {targets}", file.display()))
        };
        let inside = hold("TCP,UDP", &self.targets);
        let gateway = self.gateway();
        let mut paths = vec![
            (
                "socket",
                &self.host,
                flows::inside(&self.client_pid, &inside),
            ),
            ("routed", &self.host, flows::inside(gateway, &inside)),
            // Outside of the container's cgroup, packets are like those that it forwards.
            (
                "forwarded",
                &self.host,
                format!("nsenter -t {gateway} -n {inside}"),
            ),
            (
                "published",
                &self.outside,
                hold("TCP,UDP", &format!("{}:8080", self.host.addr)),
            ),
        ];
        if !is_docker() {
            paths.push(("relayed", &self.host, hold("TCP", "fd99::1:8080")));
        }
        let mut clients = Vec::new();
        for (path, host, line) in paths {
            let mut client = Background::start_for(400, host, &line);
            wait_until_ready(&mut client);
            clients.push((path, client));
        }
        let tasks = event();
        self.host.ok(&format!(
            "cd {} && echo {tasks} >new && mv new {name}",
            self.folder.display()
        ));
        let faults = Vec::from_iter(
            clients
                .into_iter()
                .map(|(path, client)| (path, faults_of(client))),
        );
        if is_docker() {
            // Its values are for comparison: after a node has died, it leaves half-closed and some idle connections open.
            return eprintln!("{name}: {faults:#?}");
        }
        assert!(
            faults.iter().all(|(_, text)| text.is_empty()),
            "{name}: {faults:#?}"
        );
    }
}

fn skip_on_docker_without_ipvs() -> bool {
    is_docker() && !kernel_has_ipvs()
}

fn flows_are_kept_or_reset(is_anywhere: bool) {
    if (is_anywhere && skip_on_docker("Docker has no tunnel")) || skip_on_docker_without_ipvs() {
        return;
    }
    let mut lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    if is_anywhere {
        switch_on(&h1, "");
    }
    let both = [&h1, &h2];
    let table = Table::new(&lab, &h1, "", &both);

    for (name, count) in [("scale-up", 4), ("scale-down", 2)] {
        table.row(name, || {
            h1.ok(&format!("docker service scale -d web={count}"));
            table.settled(&both, count)
        });
    }
    table.row("unhealthy", || {
        let task = task_on(&h2, "web");
        h2.ok(&format!(
            "docker exec {task} touch /sick && docker wait {task}"
        ));
        table.settled(&both, 2)
    });
    table.row("update", || {
        h1.ok("docker service update -d --no-resolve-image --force --update-parallelism 0 web");
        eventually_eq(240, "completed".to_owned(), || update_state(&h1, "web"));
        table.settled(&both, 2)
    });
    let tasks = table.settled(&both, 2);
    table.row("short-partition", || {
        lab.network().partition(&["h2"]).unwrap();
        std::thread::sleep(std::time::Duration::from_secs(2));
        lab.network().heal().unwrap();
        table.settled(&both, 2)
    });
    if !is_docker() {
        table.row("daemon-away", || {
            h1.kill_daemon().unwrap();
            tasks.clone()
        });
        table.row("daemon-back", || {
            start_daemon(&h1, &[]);
            table.settled(&both, 2)
        });
    }
    // Without a successor, the names settle as soon as the swarm notices.
    h1.ok("docker node update --availability pause h1");
    table.row("dead-node", || {
        lab.network().partition(&["h2"]).unwrap();
        table.settled(&[&h1], 1)
    });
    lab.without(&h2).assert_clean();
}

#[lab::test(full)]
fn flows_are_kept_or_reset_on_each_path() {
    flows_are_kept_or_reset(false);
}

#[lab::test(full)]
fn flows_are_kept_or_reset_in_the_tunnel() {
    flows_are_kept_or_reset(true);
}

fn a_host_without_daemon_follows(is_anywhere: bool) {
    if skip_on_docker("Docker's tasks end with their daemon") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, away] = lab.hosts();
    if is_anywhere {
        switch_on(&h1, "");
    }
    // So it is new to the networks later.
    h1.ok("docker node update --availability pause h2");
    let servers = [&h1, &h2];
    let table = Table::new(&lab, &away, "--constraint node.hostname!=h3", &servers);
    table.gateway();
    away.kill_daemon().unwrap();
    table.row("scale-up", || {
        h1.ok("docker node update --availability active h2 && docker service scale -d web=3");
        table.settled(&servers, 3)
    });
    assert!(can_ping(&h2, &task_on(&h2, "web"), "client.secret"));
    table.row("update", || {
        h1.ok("docker service update -d --no-resolve-image --force --update-parallelism 0 web");
        eventually_eq(120, "completed".to_owned(), || update_state(&h1, "web"));
        table.settled(&servers, 3)
    });
    // Without a manager, the daemon has no keys for gossip, and depends on its stand-in.
    away.ok("nft 'add table ip wall; add chain ip wall out { type filter hook output priority 0; }; add rule ip wall out tcp dport 2377 reject'");
    table.row("daemon-without-manager", || {
        start_daemon(&away, &[]);
        h1.ok("docker service scale -d web=2");
        table.settled(&servers, 2)
    });
    table.row("daemon-back", || {
        away.ok("nft delete table ip wall");
        wait_until(60, "the follower ends", || {
            away.sh("pgrep -x pontoon-follow --ns $$ --nslist net")
                .status
                == 1
        });
        table.settled(&servers, 2)
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn a_host_without_daemon_follows_the_tasks() {
    a_host_without_daemon_follows(false);
}

#[lab::test(full)]
fn a_host_without_daemon_follows_the_tasks_in_the_tunnel() {
    a_host_without_daemon_follows(true);
}

#[lab::test(full)]
fn errors_follow_routed_flows_and_full_tables_are_logged() {
    if skip_on_docker("IPVS has no limit") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let table = Table::new(&lab, &host, "", &[&host]);
    let address = dig_short(&host, &table.client_pid, "web.plain");
    let routed = |arguments: String| {
        host.ok(&format!(
            "nsenter -t {} -n {}",
            table.client_pid,
            flows(&arguments)
        ))
    };
    let tasks = routed(format!("send_errors {address}"));
    for task in BTreeSet::from_iter(tasks.lines()) {
        eventually_eq(10, tasks.matches(task).count().to_string(), || {
            host.ok(&format!(
                "docker exec {task} awk '/^Icmp: [0-9]/ {{ print $5 }}' /proc/net/snmp"
            ))
        });
    }
    // This fills the network's table, and the next also fills those of both tasks.
    routed(format!("flood {address} UDP"));
    routed(format!("flood {address} TCP"));
    eventually_eq(90, 3, || {
        let log = std::fs::read_to_string(host.log()).unwrap();
        let tables = log.split("routed flows in ").skip(1);
        BTreeSet::from_iter(tables.map(|rest| rest.split('"').next())).len()
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn flows_from_one_port_stay_apart_and_return_the_way_they_came() {
    if skip_on_docker("Docker's tasks do not see their clients") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    let client = lab.outside();
    let mut targets = String::new();
    for node in [&h1, &h2, &h3] {
        let [a, b, c, d] = node.addr.octets();
        let second = format!("{a}.{b}.{c}.{}", d + 100);
        node.ok(&format!("ip address add {second}/32 dev eth0"));
        targets += &format!(" {0}:8080 {0}:8081 {second}:8080", node.addr);
    }
    // The task has another route to the client's address.
    let [a, b, c, _] = client.addr.octets();
    h1.ok(&format!("docker network create -d overlay --subnet {a}.{b}.{c}.0/24 --ip-range {a}.{b}.{c}.128/25 same"));
    create_server(&h1, "--network same -p 8081:80 -p 8081:80/udp");
    wait_for_port(&client, &[&h1, &h2, &h3]);
    assert_eq!(
        client.ok(&flows(&format!("from_one_port {} {targets}", client.addr))),
        ""
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_lost_connection_is_reset_although_another_task_remembers_its_port() {
    if skip_on_docker("Docker lets idle connections hang") {
        return;
    }
    let mut lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    let client = lab.outside();
    create_server(&h1, "--mode global --constraint node.role==worker");
    let mut answers = BTreeSet::new();
    wait_until(60, "both tasks answer", || {
        let answer = client.sh(&format!("echo | busybox nc -w 2 {} 8080", h1.addr));
        answers.extend(answer.stdout.lines().map(str::to_owned));
        answers.len() == 2
    });
    let file = h1.dir().join("survivor");
    let line = flows(&format!(
        "from_used_ports {} {}:8080",
        file.display(),
        h1.addr
    ));
    let mut held = Background::start_for(180, &client, &line);
    wait_until_ready(&mut held);
    lab.network().partition(&["h3"]).unwrap();
    h2.ok(&format!(
        "docker ps -q >{0}.new && mv {0}.new {0}",
        file.display()
    ));
    assert_eq!(faults_of(held), "");
    lab.without(&h3).assert_clean();
}

#[lab::test(full)]
fn a_service_without_tasks_refuses_connections() {
    if skip_on_docker("Docker forgets the address of such a service") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    host.ok("docker network create -d overlay --attachable app");
    run(&host, "client", "--network app");
    let server = "--network app busybox nc -ll -p 80 -e echo";
    host.ok(&format!("{CREATE_SERVICE} --name web {server} task"));
    wait_for_replicas(60, &host, "web", "1/1");
    let address = virtual_ips(&host, "web")[0].replace("/24", "");
    let gets = |expected: &str| {
        let ask = format!("docker exec client nc -w 2 {address} 80 2>&1");
        wait_until(30, expected, || host.sh(&ask).stdout.contains(expected));
    };
    for (replicas, expected) in [(0, "refused"), (1, "task"), (0, "refused")] {
        host.ok(&format!("docker service scale -d web={replicas}"));
        gets(expected);
    }
    assert_ne!(
        host.sh(&format!("docker exec client ping -c1 -W1 {address}"))
            .status,
        0
    );
    host.restart_daemon().unwrap();
    gets("refused");
    wait_for_replicas(60, &host, "web", "0/0");
    host.ok("docker service rm web");
    host.ok(&format!("docker run -d --ip {address} {server} successor"));
    gets("successor");
    lab.assert_clean();
}

#[lab::test(full)]
fn haproxy_holds_ten_thousand_connections_through_an_update() {
    if skip_on_docker_without_ipvs() {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    let client = lab.outside();
    let write = |name: &str, text: &str| {
        let path = h1.dir().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let nginx = write("nginx.conf", "daemon off; master_process off; user root root; pid /tmp/pid; events { worker_connections 16000; }
        http { access_log off; keepalive_timeout 1h; server { listen 80; return 200; } }");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 --replicas 3 --ulimit nofile=16384 {} \
         --health-cmd 'wget -qO- 127.0.0.1' --health-interval 2s busybox sh -c 'mkdir -p /var/lib/nginx; exec /usr/sbin/nginx -e stderr -c {nginx}'",
        mounts(&[&nginx])
    ));
    wait_for_replicas(60, &h1, "web", "3/3");
    let mut config =
        "global\n maxconn 5500\nlisten web\n bind 127.0.0.1:\"$PORT\"\n balance roundrobin\n"
            .to_owned();
    for node in [&h1, &h2, &h3] {
        wait_until(60, "the port answers", || {
            client.sh(&format!("curl -fm 2 {}:8080", node.addr)).status == 0
        });
        config += &format!(" server {} {}:8080\n", node.name, node.addr);
    }
    let config = write("haproxy.cfg", &config);
    // Two processes, because one would need over 20,000 descriptors.
    let mut halves = [9001, 9002].map(|port| {
        let haproxy = Background::start_for(
            600,
            &client,
            &format!("env PORT={port} haproxy -db -f {config}"),
        );
        wait_for_listener(&client, port);
        let line = flows(&format!(
            "keep_alive {}/updated {port} 5000",
            h1.dir().display()
        ));
        (haproxy, Background::start_for(600, &client, &line))
    });
    for (_, half) in &mut halves {
        wait_until_ready(half);
    }
    h1.ok("docker service update -d --no-resolve-image --force web");
    eventually_eq(180, "completed".to_owned(), || update_state(&h1, "web"));
    write("updated", "");
    for (_haproxy, half) in halves {
        assert_eq!(faults_of(half), "");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_services_own_conntrack_sysctl_wins() {
    if skip_on_docker("Docker leaves this sysctl alone") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let name = "net.netfilter.nf_conntrack_tcp_be_liberal";
    h1.ok(&format!(
        "{CREATE_SERVICE} --name usual -p 8080:80 busybox httpd -f"
    ));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name strict -p 8081:80 --sysctl {name}=0 busybox httpd -f"
    ));
    for service in ["usual", "strict"] {
        wait_for_replicas(60, &h1, service, "1/1");
    }
    // A new daemon applies all rows again.
    h1.kill_daemon().unwrap();
    h1.start_daemon().unwrap();
    let value = |service| {
        h1.ok(&format!(
            "docker exec {} sysctl -n {name}",
            task_on(&h1, service)
        ))
    };
    assert_eq!(["usual", "strict"].map(value), ["1", "0"]);
    lab.assert_clean();
}
