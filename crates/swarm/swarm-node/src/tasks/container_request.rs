//! Translates a task into the request that creates its container, and into the networks to connect it to.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cnm::ConnectRequest;
use engine_types::address::Addr;
use engine_types::container::{
    Config, CreateRequest, HostConfig, LogConfig, PortBinding, Resources,
};
use engine_types::network::{EndpointIPAMConfig, EndpointSettings};
use engine_types::swarm::PortConfig;
use engine_types::{Empty, Error, Result};
use ipnet::IpNet;
use peers::{ServiceBinding, ServicePort};
use swarm::template::Context as Templates;
use swarm_wire::pb;

use super::context::platform;
use crate::convert;
use crate::labels::balance::balance;
use crate::labels::host_access;
use crate::labels::publish::publish_options;

pub fn container_spec(task: &pb::Task) -> Result<&pb::ContainerSpec> {
    match task.spec.as_ref().and_then(|s| s.runtime.as_ref()) {
        Some(pb::task_spec::Runtime::Container(c)) => Ok(c),
        _ => Err(Error::not_implemented(
            "unsupported task: this engine runs containers and network attachments only",
        )),
    }
}

/// Returns the values for the task's templates on this node.
pub fn templates(task: &pb::Task) -> Templates {
    let node = pb::NodeDescription {
        hostname: cnm::host_name(),
        platform: Some(platform()),
        ..Default::default()
    };
    Templates::new(task, &node)
}

pub fn expanded_spec(task: &pb::Task) -> Result<pb::ContainerSpec> {
    templates(task)
        .container(container_spec(task)?)
        .map_err(Error::invalid)
}

/// `c` is the task's container spec with templates expanded.
pub fn create_request(task: &pb::Task, c: &pb::ContainerSpec) -> Result<CreateRequest> {
    let resources = task.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let resources = resources.cloned().unwrap_or_default();
    let limits = resources.limits.unwrap_or_default();
    let dns = c.dns_config.clone().unwrap_or_default();
    let json = convert::container_spec_json(c);
    let mut env = c.env.clone();
    env.extend(convert::generic_environment(
        &task.assigned_generic_resources,
    ));
    let host_ports = host_ports(task);
    let config = Config {
        image: c.image.clone(),
        hostname: c.hostname.clone(),
        env: Some(env),
        entrypoint: (!c.command.is_empty()).then(|| c.command.clone()),
        cmd: (!c.args.is_empty()).then(|| c.args.clone()),
        working_dir: c.dir.clone(),
        user: c.user.clone(),
        labels: Some(labels(task, json.labels.unwrap_or_default())),
        tty: c.tty,
        open_stdin: c.open_stdin,
        stop_signal: c.stop_signal.clone(),
        stop_timeout: stop_grace_seconds(c),
        healthcheck: json.healthcheck,
        exposed_ports: Some(host_ports.keys().map(|p| (p, Empty {})).collect()),
        ..Default::default()
    };
    let mut host_config = HostConfig {
        mounts: json.mounts,
        network_mode: node_network(task),
        port_bindings: Some(host_ports.into_iter().collect()),
        group_add: Some(c.groups.clone()),
        init: c.init,
        readonly_rootfs: c.read_only,
        dns: Some(
            dns.nameservers
                .iter()
                .map(|server| server.as_str().into())
                .collect(),
        ),
        dns_search: Some(dns.search),
        dns_options: Some(dns.options),
        extra_hosts: Some(extra_hosts(&c.hosts)?),
        sysctls: Some(c.sysctls.clone()),
        cap_add: Some(c.capability_add.clone()),
        cap_drop: Some(c.capability_drop.clone()),
        oom_score_adj: c.oom_score_adj,
        isolation: json.isolation,
        security_opt: c.privileges.as_ref().map(convert::security_options),
        log_config: log_config(task),
        resources: Resources {
            nano_cpus: limits.nano_cpus,
            memory: limits.memory_bytes,
            memory_swap: match resources.swap_bytes {
                Some(swap) if swap >= 0 && limits.memory_bytes > 0 => {
                    limits.memory_bytes.saturating_add(swap)
                }
                swap => swap.unwrap_or(0),
            },
            memory_swappiness: resources.memory_swappiness,
            pids_limit: (c.pids_limit > 0).then_some(c.pids_limit),
            ulimits: json.ulimits,
            ..Default::default()
        },
        ..Default::default()
    };
    host_access::apply(&c.labels, &mut host_config)?;
    Ok(CreateRequest {
        config,
        host_config: Some(host_config),
        ..Default::default()
    })
}

pub fn stop_grace_seconds(c: &pb::ContainerSpec) -> Option<i64> {
    let period = c.stop_grace_period.as_ref()?;
    Some(period.seconds.saturating_add(i64::from(period.nanos > 0)))
}

fn labels(task: &pb::Task, mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let name = swarm::task_name(task);
    for (key, value) in [
        ("", ""),
        (".id", task.id.as_str()),
        (".name", name.as_str()),
    ] {
        labels.insert(format!("com.docker.swarm.task{key}"), value.into());
    }
    labels.insert("com.docker.swarm.node.id".into(), task.node_id.clone());
    labels.insert(
        "com.docker.swarm.service.id".into(),
        task.service_id.clone(),
    );
    labels.insert(
        "com.docker.swarm.service.name".into(),
        service_name(task).into(),
    );
    labels
}

fn log_config(task: &pb::Task) -> LogConfig {
    let driver = task
        .spec
        .as_ref()
        .and_then(|s| s.log_driver.clone())
        .or_else(|| task.log_driver.clone());
    driver.map_or_else(LogConfig::default, |d| LogConfig {
        r#type: d.name,
        config: Some(d.options),
    })
}

/// Port bindings of the ports published in host mode. Ports of the routing mesh belong to the ingress network instead.
fn host_ports(task: &pb::Task) -> BTreeMap<String, Option<Vec<PortBinding>>> {
    let ports = task
        .endpoint
        .as_ref()
        .map_or_default(|e| e.ports.as_slice());
    let mut bindings: BTreeMap<String, Option<Vec<PortBinding>>> = BTreeMap::new();
    for p in convert::ports_json(ports)
        .unwrap_or_default()
        .iter()
        .filter(|p| p.publish_mode == "host")
    {
        let port = if p.published_port == 0 {
            String::new()
        } else {
            p.published_port.to_string()
        };
        bindings
            .entry(format!("{}/{}", p.target_port, p.protocol))
            .or_default()
            .get_or_insert_default()
            .push(PortBinding {
                host_ip: Addr::Empty,
                host_port: port,
            });
    }
    bindings
}

fn network_name(network: &pb::Network) -> &str {
    network
        .spec
        .as_ref()
        .and_then(|s| s.annotations.as_ref())
        .map_or("", |a| a.name.as_str())
}

/// The network of this node that the task uses: the one that the service names, or `bridge` if it names no network at all.
/// Empty if the task is on swarm networks only.
fn node_network(task: &pb::Task) -> String {
    let mut networks = task.networks.iter().filter_map(|n| n.network.as_deref());
    match networks.find(|n| convert::is_placeholder(n)) {
        Some(network) => network_name(network).to_owned(),
        None if swarm_networks(task).next().is_none() => "bridge".to_owned(),
        None => String::new(),
    }
}

pub fn swarm_networks(
    task: &pb::Task,
) -> impl Iterator<Item = (&pb::NetworkAttachment, &pb::Network)> {
    task.networks
        .iter()
        .filter_map(|a| a.network.as_deref().map(|n| (a, n)))
        .filter(|(_, n)| !convert::is_placeholder(n))
}

/// The networks that the task's container is connected to, by name: its swarm networks, with the addresses that the managers
/// allocated, and possibly a network of this node.
pub fn connections(task: &pb::Task) -> Result<BTreeMap<String, ConnectRequest>> {
    let node_network = Some(node_network(task)).filter(|name| !name.is_empty());
    let node_network = node_network.map(|network| {
        let request = ConnectRequest {
            network: network.clone(),
            ..Default::default()
        };
        Ok((network, request))
    });
    swarm_networks(task)
        .map(|(attachment, network)| {
            let request = ConnectRequest {
                network: network.id.clone(),
                settings: endpoint_settings(attachment, network_name(network))?,
                preallocated: true,
                service: Some(service_binding(task, attachment, network)?),
                ..ConnectRequest::default()
            };
            Ok((network_name(network).to_owned(), request))
        })
        .chain(node_network)
        .collect()
}

fn endpoint_settings(
    attachment: &pb::NetworkAttachment,
    network_name: &str,
) -> Result<EndpointSettings> {
    let mut ipam = EndpointIPAMConfig::default();
    for address in &attachment.addresses {
        let ip: IpNet = address.parse().map_err(|_| {
            Error::invalid(format!(
                "network {network_name}: invalid address \"{address}\""
            ))
        })?;
        match ip.addr() {
            ip @ IpAddr::V4(_) => ipam.ipv4_address = ip.into(),
            ip @ IpAddr::V6(_) => ipam.ipv6_address = ip.into(),
        }
    }
    Ok(EndpointSettings {
        ipam_config: Some(ipam).filter(|i| *i != EndpointIPAMConfig::default()),
        driver_opts: Some(attachment.driver_attachment_opts.clone()),
        ..Default::default()
    })
}

/// The task's service as the network controller needs it: names, virtual IPs, and ports published through the routing mesh.
fn service_binding(
    task: &pb::Task,
    attachment: &pb::NetworkAttachment,
    network: &pb::Network,
) -> Result<ServiceBinding> {
    let endpoint = task.endpoint.clone().unwrap_or_default();
    let virtual_ip = |v6: bool| {
        let mut all = endpoint.virtual_ips.iter();
        let found = all.find(|v| v.network_id == network.id && v.addr.contains(':') == v6);
        let addr = found.map_or("", |v| v.addr.as_str());
        addr.split('/').next().unwrap_or_default().to_owned()
    };
    let is_ingress = network.spec.as_ref().is_some_and(|s| s.ingress);
    let ports = convert::ports_json(&endpoint.ports).unwrap_or_default();
    let labels = task.service_annotations.as_ref().map(|a| &a.labels);
    let options = labels.map(publish_options).transpose()?.unwrap_or_default();
    let port = |p: &PortConfig| {
        let published = p.published_port;
        Some(ServicePort {
            name: p.name.clone(),
            protocol: p.protocol.clone(),
            target: u16::try_from(p.target_port).ok()?,
            published: u16::try_from(published).ok()?,
            masquerade: options.hides_client(published),
            bind: options.bind(published),
            proxy: options.proxy(published).filter(|_| p.protocol == "tcp"),
        })
    };
    Ok(ServiceBinding {
        id: task.service_id.clone(),
        name: service_name(task).to_owned(),
        virtual_ip: virtual_ip(false),
        virtual_ip_v6: virtual_ip(true),
        aliases: attachment.aliases.clone(),
        ingress_ports: ports
            .iter()
            .filter(|p| is_ingress && p.publish_mode == "ingress")
            .filter_map(port)
            .collect(),
        balance: labels.map(balance).transpose()?.unwrap_or_default(),
    })
}

fn service_name(task: &pb::Task) -> &str {
    let annotations = task.service_annotations.as_ref();
    annotations.map_or("", |a| a.name.as_str())
}

/// Turns lines of `/etc/hosts` (`ip name aliases`), which swarm specs have, into the `name:ip` of the
/// Engine API.
fn extra_hosts(lines: &[String]) -> Result<Vec<String>> {
    let mut hosts = Vec::new();
    for line in lines {
        let words = line.split_whitespace();
        let words: Vec<_> = words.take_while(|word| !word.starts_with('#')).collect();
        let [ip, _, ..] = words[..] else {
            return Err(Error::invalid(format!(
                "invalid host \"{line}\": want an address and a name"
            )));
        };
        hosts.extend(words[1..].iter().map(|name| format!("{name}:{ip}")));
    }
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(slot: u64) -> pb::Task {
        pb::Task {
            id: "t1".into(),
            slot,
            node_id: "node1".into(),
            service_id: "s1".into(),
            service_annotations: Some(pb::Annotations {
                name: "web".into(),
                labels: [("tier".to_owned(), "front".to_owned())].into(),
                indices: Vec::new(),
            }),
            spec: Some(pb::TaskSpec {
                runtime: Some(pb::task_spec::Runtime::Container(pb::ContainerSpec {
                    image: "busybox".into(),
                    command: vec!["sh".into()],
                    env: vec!["SLOT=3".into()],
                    hosts: vec!["10.0.0.9 db sql".into()],
                    hostname: "web-h1".into(),
                    ..Default::default()
                })),
                ..Default::default()
            }),
            assigned_generic_resources: convert::generic_pb(
                convert::generic_resources(&["gpu=a".into(), "gpu=b".into()]).unwrap(),
            ),
            ..Default::default()
        }
    }

    #[test]
    fn task_spec_becomes_a_create_request() {
        let task = task(3);
        let request = create_request(&task, container_spec(&task).unwrap()).unwrap();
        assert_eq!(request.config.hostname, "web-h1");
        assert_eq!(
            request.config.env,
            Some(vec![
                "SLOT=3".to_owned(),
                "DOCKER_RESOURCE_GPU=a,b".to_owned()
            ])
        );
        assert_eq!(request.config.entrypoint, Some(vec!["sh".to_owned()]));
        let host = request.host_config.unwrap();
        assert_eq!(
            host.extra_hosts,
            Some(vec!["db:10.0.0.9".to_owned(), "sql:10.0.0.9".to_owned()])
        );
        assert_eq!(
            request.config.labels.unwrap()["com.docker.swarm.task.name"],
            "web.3.t1"
        );
    }

    #[test]
    fn task_without_a_network_is_on_the_nodes_bridge() {
        let named = |name: &str, labels: &[&str]| pb::NetworkAttachment {
            network: Some(swarm_wire::Shared(std::sync::Arc::new(pb::Network {
                id: "n1".into(),
                spec: Some(pb::NetworkSpec {
                    annotations: Some(pb::Annotations {
                        name: name.into(),
                        labels: labels
                            .iter()
                            .map(|l| ((*l).to_owned(), "true".to_owned()))
                            .collect(),
                        ..Default::default()
                    }),
                    ..Default::default()
                }),
                ..Default::default()
            }))),
            addresses: vec!["10.0.1.3/24".into()],
            ..Default::default()
        };
        let predefined = &["com.docker.swarm.predefined"][..];
        for (networks, connected, mode) in [
            (vec![], vec!["bridge"], "bridge"),
            (vec![named("host", predefined)], vec!["host"], "host"),
            (vec![named("over", &[])], vec!["n1"], ""),
        ] {
            let task = pb::Task {
                networks,
                ..task(1)
            };
            let to: Vec<_> = connections(&task)
                .unwrap()
                .into_values()
                .map(|c| c.network)
                .collect();
            assert_eq!(to, connected);
            let request = create_request(&task, container_spec(&task).unwrap()).unwrap();
            assert_eq!(request.host_config.unwrap().network_mode, mode);
        }
    }
}
