//! Addresses and ports lead to the containers that have them, unless a policy denies that. This needs containers that listen on TCP.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use lab::Host;

use crate::claims::{Service, ServicePort};
use crate::kernel::{Namespace, cgroup_of};
use crate::policy::{self, Verdict};
use crate::site::{Node, Sandbox, Site};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for all denied connections together. It outlasts a round trip on a slow link.
const DENIAL: Duration = Duration::from_millis(200);
/// The time for the last packet of a handshake to arrive.
const LAST_ACK: Duration = Duration::from_millis(500);
/// Connections for each task, and for one more. A backend that is no task is unlikely to get none of them.
const ROUNDS: usize = 6;

/// A connection that must reach none of the servers.
struct Denied<'a> {
    client: String,
    netns: PathBuf,
    to: SocketAddr,
    servers: Vec<Sandbox<'a>>,
}

impl<'a> Denied<'a> {
    fn on_network(client: Sandbox, to: SocketAddr, servers: &[Sandbox<'a>]) -> Self {
        Self {
            client: client.to_string(),
            netns: client.namespace.path.clone(),
            to,
            servers: servers.to_vec(),
        }
    }

    fn at_host(
        site: &Site,
        node: &Node,
        address: Ipv4Addr,
        port: u16,
        servers: &[Sandbox<'a>],
    ) -> Self {
        let (client, to) = way_to_host(site, node, address, port);
        Self {
            client: client.name.clone(),
            netns: client.netns(),
            to,
            servers: servers.to_vec(),
        }
    }

    fn fault(&self) -> Result<Option<String>> {
        let Self { client, to, .. } = self;
        let servers = Vec::from_iter(self.servers.iter().map(|server| server.namespace));
        let answered = answering(&servers, || connects(&self.netns, *to, DENIAL))?;
        Ok(answered.first().map(|index| {
            let server = self.servers[*index];
            format!("{client} reaches {server} at {to}, which the labels deny")
        }))
    }
}

pub fn check(site: &Site, faults: &mut Vec<String>) -> Result<()> {
    let mut denied = Vec::new();
    for server in site.probed() {
        check_neighbours(site, server, &mut denied, faults)?;
        if server.node.is_pontoon() {
            check_ports(site, server, &mut denied, faults)?;
        }
    }
    for service in &site.services {
        let tasks = Vec::from_iter(
            site.sandboxes()
                .filter(|s| s.container.is_of(service) && s.container.is_announced()),
        );
        if !tasks.is_empty() && tasks.iter().all(Sandbox::is_open) {
            check_virtual_ips(site, service, &tasks, &mut denied, faults)?;
            for port in &service.endpoint.ports {
                check_routing_mesh(site, service, port, &tasks, &mut denied, faults)?;
            }
        }
    }
    for node in site.pontoon_nodes() {
        check_closed_ports(site, node, faults);
    }
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(denied.iter().map(|one| scope.spawn(|| one.fault())));
        for thread in threads {
            faults.extend(thread.join().ok().context("a probe has panicked")??);
        }
        Ok(())
    })
}

/// Tries from each host one allowed connection of each family, and one denied connection to each port.
fn check_neighbours<'a>(
    site: &Site,
    server: Sandbox<'a>,
    denied: &mut Vec<Denied<'a>>,
    faults: &mut Vec<String>,
) -> Result<()> {
    for (_, network) in server.endpoints() {
        let icc = network.options.get("com.docker.network.bridge.enable_icc");
        if network.ingress || icc.is_some_and(|value| value == "false") {
            continue;
        }
        let mut targets = Vec::new();
        for (port, _) in &server.namespace.listeners {
            for is_ipv6 in [false, true] {
                if server.namespace.listens(*port, is_ipv6)
                    && let Some(address) = server.address_on(network, is_ipv6)
                {
                    targets.push(SocketAddr::new(address, *port));
                }
            }
        }
        let clients = site.probed().filter(|client| {
            client.container.id != server.container.id
                && client.endpoint_beside(&server, network).is_some()
                && (client.node.is_pontoon() || server.node.is_pontoon())
        });
        let mut tried_allowed = BTreeSet::new();
        let mut tried_denied = BTreeSet::new();
        for client in clients {
            let host = &client.node.host.name;
            for &to in &targets {
                if client.address_on(network, to.is_ipv6()).is_none() {
                    continue;
                }
                let verdict = policy::between(site, client, server, network, to);
                let connect = || connects(&client.namespace.path, to, TIMEOUT);
                if verdict == Verdict::Denied && tried_denied.insert((host, to)) {
                    denied.push(Denied::on_network(client, to, &[server]));
                } else if verdict == Verdict::Allowed
                    && tried_allowed.insert((host, to.ip()))
                    && answering(&[server.namespace], connect)?.is_empty()
                {
                    faults.push(format!("{client} does not reach {server} at {to}"));
                }
            }
        }
    }
    Ok(())
}

fn check_ports<'a>(
    site: &Site,
    server: Sandbox<'a>,
    denied: &mut Vec<Denied<'a>>,
    faults: &mut Vec<String>,
) -> Result<()> {
    let listed = &server.container.network_settings.ports;
    for target in server.container.host_config.port_bindings.keys() {
        if !server.namespace.gateways.is_empty() && listed.get(target).is_none_or(Vec::is_empty) {
            faults.push(format!(
                "{server} does not list its published port {target}"
            ));
        }
    }
    for (target, bindings) in listed {
        let mut seen = BTreeSet::new();
        for binding in bindings {
            if !seen.insert((&binding.host_ip, &binding.host_port)) {
                faults.push(format!(
                    "{server} lists {}:{} twice",
                    binding.host_ip, binding.host_port
                ));
            }
            if let Some(Ok(target)) = target.strip_suffix("/tcp").map(str::parse)
                && server.namespace.listens(target, false)
                && let Ok(address) = binding.host_ip.parse()
                && let Ok(port) = binding.host_port.parse()
            {
                let verdict = policy::from_outside(site, server, target);
                let connect = || connects_to_host(site, server.node, address, port);
                if verdict == Verdict::Denied {
                    denied.push(Denied::at_host(site, server.node, address, port, &[server]));
                } else if verdict == Verdict::Allowed
                    && answering(&[server.namespace], connect)?.is_empty()
                {
                    faults.push(format!(
                        "{server} does not answer at its port {address}:{port}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Docker's nodes are no clients here: their load balancer needs IPVS, and is not Pontoon's.
fn check_virtual_ips<'a>(
    site: &Site,
    service: &Service,
    tasks: &[Sandbox<'a>],
    denied: &mut Vec<Denied<'a>>,
    faults: &mut Vec<String>,
) -> Result<()> {
    let Some((port, _)) = tasks[0].namespace.listeners.first() else {
        return Ok(());
    };
    let mut tried = BTreeSet::new();
    for client in site.probed().filter(|client| client.node.is_pontoon()) {
        for (_, network) in client.endpoints() {
            for address in service.addresses_on(&network.id) {
                let to = SocketAddr::new(address, *port);
                let mut tasks = tasks.to_vec();
                tasks.retain(|task| task.node.announces(address));
                if network.ingress || !all_listen(&tasks, *port, to.is_ipv6()) {
                    continue;
                }
                let verdict = agreed(&tasks, |task| {
                    policy::between(site, client, task, network, to)
                });
                if !tried.insert((&client.node.host.name, &network.id, to, verdict)) {
                    continue;
                }
                let connect = || connects_as(client, to);
                if verdict == Verdict::Denied {
                    denied.push(Denied::on_network(client, to, &tasks));
                } else if verdict == Verdict::Allowed
                    && !is_balanced(site, service, client.node, &tasks, connect)?
                {
                    faults.push(format!(
                        "for {client}, {to} does not lead to exactly the healthy tasks of {}",
                        service.spec.name
                    ));
                }
            }
        }
    }
    Ok(())
}

fn check_routing_mesh<'a>(
    site: &Site,
    service: &Service,
    port: &ServicePort,
    tasks: &[Sandbox<'a>],
    denied: &mut Vec<Denied<'a>>,
    faults: &mut Vec<String>,
) -> Result<()> {
    let target = port.target_port;
    if port.protocol != "tcp" || port.publish_mode == "host" || !all_listen(tasks, target, false) {
        return Ok(());
    }
    let port = port.published_port;
    let verdict = agreed(tasks, |task| policy::from_outside(site, task, target));
    let bind = service
        .spec
        .labels
        .get(&format!("pontoon.publish.{port}.bind"));
    let bind = bind.and_then(|text| policy::subnet(text));
    for node in site.present_nodes() {
        if !node.is_in_swarm() || !node.is_pontoon() {
            continue;
        }
        let addresses = match bind {
            Some(_) => vec![node.host.addr, Ipv4Addr::LOCALHOST],
            None => vec![Ipv4Addr::UNSPECIFIED],
        };
        for address in addresses {
            let is_bound = bind.is_none_or(|subnet| subnet.contains(&IpAddr::V4(address)));
            let connect = || connects_to_host(site, node, address, port);
            if verdict == Verdict::Denied || !is_bound {
                denied.push(Denied::at_host(site, node, address, port, tasks));
            } else if verdict == Verdict::Allowed
                && !is_balanced(site, service, node, tasks, connect)?
            {
                faults.push(format!(
                    "{}: port {port} does not lead to exactly the healthy tasks of {}",
                    node.host.name, service.spec.name
                ));
            }
        }
    }
    Ok(())
}

fn all_listen(tasks: &[Sandbox], port: u16, is_ipv6: bool) -> bool {
    tasks
        .iter()
        .all(|task| task.namespace.listens(port, is_ipv6))
}

/// Returns the verdict that holds whichever task a connection gets.
fn agreed(tasks: &[Sandbox], verdict: impl Fn(Sandbox) -> Verdict) -> Verdict {
    let verdicts = BTreeSet::from_iter(tasks.iter().map(|task| verdict(*task)));
    match Vec::from_iter(verdicts)[..] {
        [only] => only,
        _ => Verdict::Unknown,
    }
}

fn check_closed_ports(site: &Site, node: &Node, faults: &mut Vec<String>) {
    let ports = node
        .containers
        .iter()
        .flat_map(|container| &container.network_settings.ports);
    let bindings = ports
        .filter(|(target, _)| target.ends_with("/tcp"))
        .flat_map(|(_, bindings)| bindings);
    let public = bindings.filter(|binding| binding.host_ip != "127.0.0.1");
    let mut open = BTreeSet::from_iter(public.flat_map(|binding| binding.host_port.parse::<u16>()));
    let of_services = site
        .services
        .iter()
        .flat_map(|service| &service.endpoint.ports);
    open.extend(of_services.map(|port| port.published_port));
    for port in &site.scope.ports {
        if !open.contains(port) && connects_to_host(site, node, Ipv4Addr::UNSPECIFIED, *port) {
            faults.push(format!(
                "{}: port {port} answers, but nothing lists it",
                node.host.name
            ));
        }
    }
}

/// Whether each connection from `node` reaches a task that the labels for load balancing permit.
/// Without such labels, it connects until each task has answered.
fn is_balanced(
    site: &Site,
    service: &Service,
    node: &Node,
    tasks: &[Sandbox],
    connect: impl Fn() -> bool,
) -> Result<bool> {
    let labels = &service.spec.labels;
    let has = |key: &str, value: &str| labels.get(key).is_some_and(|own| own == value);
    let is_near = |task: &Sandbox| task.node.host.name == node.host.name;
    let mut tasks = tasks.to_vec();
    if has("pontoon.balance.prefer", "node") && tasks.iter().any(is_near) {
        tasks.retain(is_near);
    }
    let servers = Vec::from_iter(tasks.iter().map(|task| task.namespace).chain(&site.strays));
    let mut awaited = Vec::new();
    if !labels.keys().any(|key| key.starts_with("pontoon.balance.")) {
        awaited.extend(0..tasks.len());
    }
    let mut answered_all = Vec::from_iter(0..servers.len());
    for count in 1..=20 * servers.len() {
        let answered = answering(&servers, &connect)?;
        awaited.retain(|index| !answered.contains(index));
        answered_all.retain(|index| answered.contains(index));
        if answered.is_empty() || (has("pontoon.balance.sticky", "true") && answered_all.is_empty())
        {
            break;
        }
        if awaited.is_empty() && count >= ROUNDS * (tasks.len() + 1) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes one connection, and returns the indices of the servers that have got one meanwhile.
fn answering(servers: &[&Namespace], connect: impl Fn() -> bool) -> Result<Vec<usize>> {
    let count = || -> Result<Vec<u64>> { servers.iter().map(|server| server.accepted()).collect() };
    let before = count()?;
    if !connect() {
        return Ok(Vec::new());
    }
    let mut after = count()?;
    for _ in 0..100 {
        if after == before {
            std::thread::sleep(LAST_ACK / 100);
            after = count()?;
        }
    }
    Ok((0..servers.len())
        .filter(|index| after[*index] > before[*index])
        .collect())
}

pub fn connects_to_host(site: &Site, node: &Node, address: Ipv4Addr, port: u16) -> bool {
    let (client, to) = way_to_host(site, node, address, port);
    connects(&client.netns(), to, TIMEOUT)
}

/// Chooses the client and the address for a port that is bound to `address`.
fn way_to_host<'a>(
    site: &'a Site,
    node: &'a Node,
    address: Ipv4Addr,
    port: u16,
) -> (&'a Host, SocketAddr) {
    let (client, address) = match &site.scope.outside {
        _ if !address.is_unspecified() => (&node.host, address),
        Some(outside) => (outside, node.host.addr),
        None => (&node.host, Ipv4Addr::LOCALHOST),
    };
    (client, SocketAddr::new(IpAddr::V4(address), port))
}

fn connects(netns: &Path, to: SocketAddr, timeout: Duration) -> bool {
    lab::in_netns(netns, || TcpStream::connect_timeout(&to, timeout)).is_ok()
}

/// Connects from the container's cgroup. The load balancer in `connect()` sees no other processes.
fn connects_as(client: Sandbox, to: SocketAddr) -> bool {
    let Some(cgroup) = cgroup_of(&client.namespace.process, "unified") else {
        return false;
    };
    let script = format!(
        "echo $$ >'{}/cgroup.procs'; exec 3<>/dev/tcp/{}/{}",
        cgroup.display(),
        to.ip(),
        to.port()
    );
    let run = || {
        Command::new("timeout")
            .args(["3", "bash", "-c", &script])
            .output()
    };
    lab::in_netns(&client.namespace.path, run).is_ok_and(|output| output.status.success())
}
