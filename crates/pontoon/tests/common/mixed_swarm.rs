//! Swarms of Pontoon and Docker's own daemon, and checks that must hold on every node of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use lab::Host;
use serde_json::Value;

use crate::common::{
    Shell as _, TestLab, dockerd, pause, start_pontoon, swarm_init, swarm_join_all, wait_until,
};

/// Seconds to wait for anything: enough for both daemons on a busy machine.
pub const TIMEOUT: u64 = 60;

/// What runs on a host of the lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Pontoon,
    /// The dockerd of the `PATH`.
    Docker,
}

pub fn start(host: &Host, engine: Engine, flags: &[&str]) {
    match engine {
        Engine::Pontoon => start_pontoon(host, flags),
        Engine::Docker => dockerd::start(host, flags),
    }
}

/// A lab with one host for each engine, which runs there and has the image `busybox`.
pub fn hosts<const N: usize>(engines: [Engine; N]) -> (TestLab, [Host; N]) {
    let lab = TestLab::without_daemons(&[N]);
    let hosts: [Host; N] = lab.hosts();
    std::thread::scope(|scope| {
        for (host, engine) in hosts.iter().zip(engines) {
            scope.spawn(move || start(host, engine, &[]));
        }
    });
    super::share_busybox(&hosts);
    (lab, hosts)
}

/// [`hosts`] in one swarm: the first is its manager, the others are workers.
pub fn swarm<const N: usize>(engines: [Engine; N]) -> (TestLab, [Host; N]) {
    let (lab, hosts) = hosts(engines);
    swarm_init(&hosts[0]);
    swarm_join_all(&hosts[1..], &hosts[0]);
    (lab, hosts)
}

/// `docker swarm join` as `worker` or `manager`.
pub fn swarm_join_as(role: &str, node: &Host, manager: &Host) -> lab::Output {
    let token = manager.ok(&format!("docker swarm join-token -q {role}"));
    node.sh(&format!(
        "docker swarm join --advertise-addr={0} --listen-addr={0}:2377 --token {token} {1}:2377",
        node.addr, manager.addr
    ))
}

/// Creates a service of `busybox` without waiting for its tasks.
pub fn create_service(manager: &Host, name: &str, options: &str, command: &str) {
    manager.ok(&format!(
        "docker service create -d --no-resolve-image --stop-grace-period 1s --name {name} {options} busybox {command}"
    ));
}

/// Creates the service `rr` with a task on each node, attached to the network `net`. DNS answers with the tasks' addresses.
pub fn create_dnsrr_service(manager: &Host) {
    create_service(
        manager,
        "rr",
        "--network net --mode global --endpoint-mode dnsrr",
        "sleep 1d",
    );
}

/// Waits until the service's replicas are the expected ones, such as `2/2`.
pub fn wait_for_service(manager: &Host, service: &str, replicas: &str) {
    let line = format!("docker service ls -f name={service} --format '{{{{.Replicas}}}}'");
    // Managers answer with an error while they elect a leader.
    crate::common::eventually_eq(TIMEOUT, replicas.to_owned(), || {
        manager.sh(&line).stdout.trim_end().to_owned()
    });
}

/// Node and state of each task that should run: `h1 Running`.
pub fn running_tasks(manager: &Host, service: &str) -> Vec<String> {
    let format = "{{.Node}} {{.CurrentState}}";
    let output = manager.ok(&format!(
        "docker service ps -f desired-state=running --format '{format}' {service}"
    ));
    let words = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
    let mut tasks: Vec<_> = output.lines().map(words).collect();
    tasks.sort();
    tasks
}

/// Id of the only container of a service on this host.
pub fn container_of(host: &Host, service: &str) -> String {
    let line = format!("docker ps -q --no-trunc -f label=com.docker.swarm.service.name={service}");
    let id = host.ok(&line);
    assert_eq!(
        id.lines().count(),
        1,
        "containers of {service} on {}: {id}",
        host.name
    );
    id
}

/// A container on a network.
#[derive(Clone, Debug)]
pub struct Member {
    pub host: Host,
    pub container: String,
    pub name: String,
    pub address: String,
}

/// `docker network inspect`, repeated while the managers elect a leader.
fn inspect_network(host: &Host, options: &str, network: &str) -> Value {
    let line = format!("docker network inspect {options} {network}");
    let mut found = None;
    wait_until(TIMEOUT, "the network can be inspected", || {
        let output = host.sh(&line);
        found = serde_json::from_str(&output.stdout).ok();
        output.status == 0 && found.is_some()
    });
    found.unwrap()
}

/// All containers on the network, without Docker's load balancers.
pub fn members(hosts: &[Host], network: &str) -> Vec<Member> {
    let mut members = Vec::new();
    for host in hosts {
        let found = inspect_network(host, "-f '{{json .Containers}}'", network);
        for (container, endpoint) in found.as_object().unwrap() {
            if container.starts_with("lb-") {
                continue;
            }
            let text = |key: &str| endpoint[key].as_str().unwrap().to_owned();
            members.push(Member {
                host: host.clone(),
                container: container.clone(),
                name: text("Name"),
                address: text("IPv4Address").split('/').next().unwrap().to_owned(),
            });
        }
    }
    members
}

/// Checks that every container reaches every other by address and by name, and that `tasks.<service>` means the same to
/// all of them. Returns what is wrong.
pub fn connectivity_errors(members: &[Member], services: &[&str]) -> Vec<String> {
    let tasks = |service: &&str| {
        let tasks = members
            .iter()
            .filter(|member| member.name.starts_with(&format!("{service}.")));
        (
            format!("tasks.{service}"),
            tasks.map(|task| task.address.clone()).collect(),
        )
    };
    let mut names: BTreeMap<String, BTreeSet<String>> = services.iter().map(tasks).collect();
    names.extend(
        members
            .iter()
            .map(|member| (member.name.clone(), [member.address.clone()].into())),
    );
    std::thread::scope(|scope| {
        let checks: Vec<_> = members
            .iter()
            .map(|from| scope.spawn(|| connectivity_errors_from(from, members, &names)))
            .collect();
        checks
            .into_iter()
            .flat_map(|check| check.join().unwrap())
            .collect()
    })
}

/// One `docker exec` for all pings and queries; it prints `lost <address>` and `<name> <addresses>`.
fn connectivity_errors_from(
    from: &Member,
    members: &[Member],
    names: &BTreeMap<String, BTreeSet<String>>,
) -> Vec<String> {
    let addresses: Vec<_> = members.iter().map(|to| to.address.as_str()).collect();
    let queries: Vec<_> = names.keys().map(String::as_str).collect();
    let script = format!(
        "for a in {}; do ping -c1 -W1 -q $a >/dev/null || echo lost $a; done; \
         for n in {}; do echo $n $(timeout 2 nslookup -type=a $n | sed 1,2d | grep ^Address | cut -d\" \" -f2); done",
        addresses.join(" "),
        queries.join(" ")
    );
    let output = from
        .host
        .sh(&format!("docker exec {} sh -c '{script}'", from.container));
    let mut errors = Vec::new();
    let mut resolved = BTreeMap::new();
    for line in output.stdout.lines() {
        match line.split(' ').collect::<Vec<_>>().as_slice() {
            ["lost", address] => errors.push(format!("does not reach {address}")),
            [name, answers @ ..] => {
                drop(resolved.insert(*name, answers.iter().map(ToString::to_string).collect()))
            }
            [] => {}
        }
    }
    for (name, expected) in names {
        let answers: &BTreeSet<_> = resolved.entry(name).or_default();
        if answers != expected {
            errors.push(format!(
                "{name} is {answers:?}, not {expected:?}; {}",
                output.stderr.trim()
            ));
        }
    }
    errors
        .iter()
        .map(|error| format!("{} ({}): {error}", from.name, from.host.name))
        .collect()
}

/// Waits until there are no [`connectivity_errors`] among the network's containers: names take a while to reach all hosts.
pub fn wait_for_connectivity(hosts: &[Host], network: &str, services: &[&str]) {
    let mut errors = Vec::new();
    let start = Instant::now();
    let mut asked = start;
    let end = start + Duration::from_secs(TIMEOUT);
    while Instant::now() < end {
        errors = connectivity_errors(&members(hosts, network), services);
        if errors.is_empty() {
            return;
        }
        pause(start, &mut asked);
    }
    panic!("after {TIMEOUT} s:\n{}", errors.join("\n"));
}

/// What a node knows of a network: its peers' addresses, and for each service its tasks with their hosts.
type NetworkView = (BTreeSet<String>, BTreeMap<String, BTreeSet<String>>);

/// Reads a node's view from `docker network inspect -v`.
fn network_view(host: &Host, network: &str) -> NetworkView {
    let found = inspect_network(host, "-v -f '{{json .}}'", network);
    let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
    let peers = found["Peers"].as_array().into_iter().flatten();
    let services = found["Services"].as_object().into_iter().flatten();
    // Docker lists standalone containers as tasks of a service without a name.
    let services = services.filter(|(name, _)| !name.is_empty());
    let task = |task: &Value| {
        let host = text(&task["Info"], "Host IP");
        format!("{} {} {host}", text(task, "Name"), text(task, "EndpointIP"))
    };
    let tasks = |service: &Value| {
        let tasks = service["Tasks"].as_array().into_iter().flatten();
        tasks.map(task).collect()
    };
    (
        peers.map(|peer| text(peer, "IP")).collect(),
        services
            .map(|(name, service)| (name.clone(), tasks(service)))
            .collect(),
    )
}

/// Waits until all nodes list the same tasks on the network, and each other as its peers.
pub fn wait_for_same_view(hosts: &[Host], network: &str) {
    let addresses: BTreeSet<_> = hosts.iter().map(|host| host.addr.to_string()).collect();
    let mut views = Vec::new();
    let start = Instant::now();
    let mut asked = start;
    let end = start + Duration::from_secs(TIMEOUT);
    while Instant::now() < end {
        views = hosts
            .iter()
            .map(|host| network_view(host, network))
            .collect();
        if views
            .iter()
            .all(|view| *view == views[0] && view.0 == addresses)
        {
            return;
        }
        pause(start, &mut asked);
    }
    panic!("after {TIMEOUT} s the nodes see different peers or tasks: {views:#?}");
}
