//! Addresses and ports lead to the containers that have them. This needs containers that listen on TCP.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::claims::Service;
use crate::kernel::cgroup_of;
use crate::site::{Node, Sandbox, Site};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for the last packet of a handshake to arrive.
const LAST_ACK: Duration = Duration::from_millis(500);
/// Connections for each task, and for one more. A backend that is no task is unlikely to get none of them.
const ROUNDS: usize = 6;

pub fn check(site: &Site, faults: &mut Vec<String>) -> Result<()> {
    for server in site.probed() {
        check_neighbours(site, server, faults)?;
        check_ports(site, server, faults)?;
    }
    for service in &site.services {
        if site.is_whole {
            check_service(site, service, faults)?;
        }
    }
    for node in site.pontoon_nodes() {
        check_closed_ports(site, node, faults);
    }
    Ok(())
}

fn check_neighbours(site: &Site, server: Sandbox, faults: &mut Vec<String>) -> Result<()> {
    let Some((port, _)) = server.namespace.listeners.first() else {
        return Ok(());
    };
    for (endpoint, network) in server.endpoints() {
        let icc = network.options.get("com.docker.network.bridge.enable_icc");
        if network.ingress || icc.is_some_and(|value| value == "false") {
            continue;
        }
        // One client of each host.
        let mut hosts = BTreeSet::new();
        for client in site
            .probed()
            .filter(|client| client.container.id != server.container.id)
        {
            let Some(own) = client.endpoint_beside(&server, network) else {
                continue;
            };
            if !hosts.insert(&client.node.host.name) {
                continue;
            }
            for address in endpoint.addresses() {
                let to = SocketAddr::new(address, *port);
                if server.namespace.listens(*port, to.is_ipv6())
                    && own.addresses().any(|own| own.is_ipv6() == to.is_ipv6())
                    && answering(&[server], || connects(&client.namespace.path, to))?.is_empty()
                {
                    faults.push(format!("{client} does not reach {server} at {to}"));
                }
            }
        }
    }
    Ok(())
}

fn check_ports(site: &Site, server: Sandbox, faults: &mut Vec<String>) -> Result<()> {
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
                && answering(&[server], || {
                    connects_to_host(site, server.node, address, port)
                })?
                .is_empty()
            {
                faults.push(format!(
                    "{server} does not answer at its port {address}:{port}"
                ));
            }
        }
    }
    Ok(())
}

fn check_service(site: &Site, service: &Service, faults: &mut Vec<String>) -> Result<()> {
    let name = &service.spec.name;
    let tasks = Vec::from_iter(
        site.sandboxes()
            .filter(|s| s.container.is_of(service) && s.container.is_announced()),
    );
    let all_listen = |port, is_ipv6| {
        tasks
            .iter()
            .all(|task| site.is_open(task) && task.namespace.listens(port, is_ipv6))
    };
    let Some((port, _)) = tasks
        .first()
        .and_then(|task| task.namespace.listeners.first())
    else {
        return Ok(());
    };
    let mut tried = BTreeSet::new();
    for client in site.probed() {
        for (_, network) in client
            .endpoints()
            .iter()
            .filter(|(_, network)| !network.ingress)
        {
            for address in service.addresses_on(&network.id) {
                let to = SocketAddr::new(address, *port);
                if all_listen(*port, to.is_ipv6())
                    && tried.insert((&client.node.host.name, &network.id, to))
                    && !reaches_all(client, to, &tasks)?
                {
                    faults.push(format!(
                        "for {client}, {to} does not lead to exactly the healthy tasks of {name}"
                    ));
                }
            }
        }
    }
    for port in &service.endpoint.ports {
        if port.protocol != "tcp"
            || port.publish_mode == "host"
            || !all_listen(port.target_port, false)
        {
            continue;
        }
        for node in site.nodes.iter().filter(|node| node.is_in_swarm()) {
            let connect =
                || connects_to_host(site, node, Ipv4Addr::UNSPECIFIED, port.published_port);
            for _ in 0..ROUNDS * (tasks.len() + 1) {
                if answering(&tasks, connect)?.is_empty() {
                    faults.push(format!(
                        "{}: no healthy task of {name} answers at port {}",
                        node.host.name, port.published_port
                    ));
                    break;
                }
            }
        }
    }
    Ok(())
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

/// Connects until each task has answered. False if anybody else answers, or nobody.
fn reaches_all(client: Sandbox, to: SocketAddr, tasks: &[Sandbox]) -> Result<bool> {
    // The load balancer in `connect()` sees only processes in the containers' cgroups.
    let cgroup = cgroup_of(client.container.state.pid, "unified").context("a client has exited")?;
    let script = format!(
        "echo $$ >'{}/cgroup.procs'; exec 3<>/dev/tcp/{}/{}",
        cgroup.display(),
        to.ip(),
        to.port()
    );
    let connect = || {
        let run = || {
            Command::new("timeout")
                .args(["3", "bash", "-c", &script])
                .output()
        };
        lab::in_netns(&client.namespace.path, run).is_ok_and(|output| output.status.success())
    };
    let mut reached = BTreeSet::new();
    for count in 1..=20 * tasks.len() {
        let answered = answering(tasks, connect)?;
        if answered.is_empty() {
            break;
        }
        reached.extend(answered);
        if reached.len() == tasks.len() && count >= ROUNDS * (tasks.len() + 1) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes one connection, and returns the indices of the servers that have got one meanwhile.
fn answering(servers: &[Sandbox], connect: impl Fn() -> bool) -> Result<Vec<usize>> {
    let count = || -> Result<Vec<u64>> {
        servers
            .iter()
            .map(|server| server.namespace.accepted())
            .collect()
    };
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
    let (client, address) = match &site.scope.outside {
        _ if !address.is_unspecified() => (&node.host, address),
        Some(outside) => (outside, node.host.addr),
        None => (&node.host, Ipv4Addr::LOCALHOST),
    };
    connects(&client.netns(), SocketAddr::new(IpAddr::V4(address), port))
}

fn connects(netns: &Path, to: SocketAddr) -> bool {
    lab::in_netns(netns, || TcpStream::connect_timeout(&to, TIMEOUT)).is_ok()
}
