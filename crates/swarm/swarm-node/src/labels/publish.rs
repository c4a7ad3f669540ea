//! `pontoon.publish.*`: options of a service's published ports.
//!
//! ```text
//!   pontoon.publish.8080.source=nat           tasks see the node's address instead of the client's
//!   pontoon.publish.8080.bind=192.168.7.0/24  the port is open only on the nodes' addresses in this subnet
//!   pontoon.publish.8080.proxy=v2             tasks receive the client's address in a PROXY header (v1 or v2, TCP only)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine_types::{Error, Result};
use ipnet::IpNet;
use peer_gossip::port_name;
use peers::ProxyHeader;
use swarm_wire::pb;
use swarm_wire::pb::port_config::{Protocol, PublishMode};

const PREFIX: &str = "pontoon.publish.";

/// The options by published port.
#[derive(Debug, Default, PartialEq)]
pub struct PublishOptions(BTreeMap<u32, PortOptions>);

#[derive(Debug, Default, PartialEq)]
struct PortOptions {
    hide_client: bool,
    bind: Option<IpNet>,
    proxy: Option<ProxyHeader>,
}

impl PublishOptions {
    pub fn hides_client(&self, port: u32) -> bool {
        self.0.get(&port).is_some_and(|o| o.hide_client)
    }

    pub fn bind(&self, port: u32) -> Option<IpNet> {
        self.0.get(&port)?.bind
    }

    /// The version of the PROXY header. It only applies if the port is a TCP port.
    pub fn proxy(&self, port: u32) -> Option<ProxyHeader> {
        self.0.get(&port)?.proxy
    }

    /// Adds the PROXY header to the names of the service's ports (see [`port_name`]). Fails if a port cannot have one.
    pub fn apply_to(&self, ports: &mut [pb::PortConfig]) -> Result<()> {
        for port in ports.iter_mut() {
            let (name, _) = port_name::split(&port.name);
            let proxy = self.proxy(port.published_port).filter(|_| is_tcp(port));
            port.name = port_name::with_proxy(name, proxy);
            if proxy.is_some() && port.publish_mode() == PublishMode::Host {
                return Err(Error::invalid(format!(
                    "port {} is published in host mode, where tasks see clients as they are: no PROXY header can be sent",
                    port.published_port
                )));
            }
        }
        let with_proxy = self.0.iter().filter(|(_, o)| o.proxy.is_some());
        for (number, _) in with_proxy {
            let mut matching = ports.iter().filter(|p| p.published_port == *number);
            if let Some(other) = matching.clone().next().filter(|_| !matching.any(is_tcp)) {
                let protocol = match other.protocol() {
                    Protocol::Tcp => "tcp",
                    Protocol::Udp => "udp",
                    Protocol::Sctp => "sctp",
                };
                return Err(Error::invalid(format!(
                    "port {number} is published for {protocol}: a PROXY header can be sent by TCP only"
                )));
            }
        }
        Ok(())
    }
}

/// Refuses a new label for a port that the service does not publish: a mistyped number would leave the right port open.
pub fn check_label_ports(spec: &pb::ServiceSpec, former: Option<&pb::ServiceSpec>) -> Result<()> {
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let published = BTreeSet::from_iter(ports.map(|port| port.published_port));
    // The label may be for a port that comes later, or that the managers choose.
    if published.first().is_none_or(|port| *port == 0) {
        return Ok(());
    }
    let stored = former.and_then(|former| former.annotations.as_ref());
    for label in spec.annotations.iter().flat_map(|own| own.labels.keys()) {
        let is_stored = stored.is_some_and(|stored| stored.labels.contains_key(label));
        if let Some((port, _)) = label
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once('.'))
            && port.parse().is_ok_and(|port| !published.contains(&port))
            && !is_stored
        {
            return Err(Error::invalid(format!(
                "label {label} has no effect, because the service does not publish port {port}: name a published port, or add it in the same update"
            )));
        }
    }
    Ok(())
}

fn is_tcp(port: &pb::PortConfig) -> bool {
    port.protocol() == Protocol::Tcp
}

/// Reads a service's labels. An unknown `pontoon.publish.*` label or value is an error.
pub fn publish_options<'a>(
    labels: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<PublishOptions> {
    let mut options = PublishOptions::default();
    for (label, value) in labels {
        let Some(rest) = label.strip_prefix(PREFIX) else {
            continue;
        };
        let bad = |why: &str| Error::invalid(format!("invalid label {label}={value}: {why}"));
        let (port, option) = rest
            .split_once('.')
            .and_then(|(port, option)| Some((port.parse::<u16>().ok()?, option)))
            .ok_or_else(|| bad("want pontoon.publish.<port>.source, .bind or .proxy"))?;
        let port_options = options.0.entry(port.into()).or_default();
        match (option, value.as_str()) {
            ("source", "nat") => port_options.hide_client = true,
            ("source", "client") => port_options.hide_client = false,
            ("source", _) => return Err(bad("want client or nat")),
            ("bind", text) => {
                let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
                let subnet = text.parse::<IpNet>().ok().or_else(address);
                let subnet = subnet.filter(|s| s.addr().is_ipv4());
                let subnet =
                    subnet.ok_or_else(|| bad("want an IPv4 address or subnet of the nodes"))?;
                port_options.bind = Some(subnet.trunc());
            }
            ("proxy", version) => {
                let version = version.parse().map_err(|()| bad("want v1 or v2"))?;
                port_options.proxy = Some(version);
            }
            _ => return Err(bad("want source, bind or proxy")),
        }
    }
    let contradicts = |o: &PortOptions| o.hide_client && o.proxy.is_some();
    match options.0.iter().find(|(_, o)| contradicts(o)) {
        Some((port, _)) => Err(Error::invalid(format!(
            "labels {PREFIX}{port}.source=nat and {PREFIX}{port}.proxy exclude each other: one hides the client's address, the other passes it on"
        ))),
        None => Ok(options),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(label: &str, value: &str) -> Result<PublishOptions> {
        publish_options([(&label.to_owned(), &value.to_owned())])
    }

    #[test]
    fn labels_set_options_of_one_port() {
        let nat = read("pontoon.publish.8080.source", "nat").unwrap();
        assert!(nat.hides_client(8080) && !nat.hides_client(80));
        let bound = read("pontoon.publish.8080.bind", "127.0.0.1").unwrap();
        assert_eq!(bound.bind(8080), Some("127.0.0.1/32".parse().unwrap()));
        let bound = read("pontoon.publish.8080.bind", "192.168.7.9/24").unwrap();
        assert_eq!(bound.bind(8080), Some("192.168.7.0/24".parse().unwrap()));
        assert_eq!(
            read("com.example.tier", "front"),
            Ok(PublishOptions::default())
        );
        let proxied = read("pontoon.publish.8080.proxy", "v1").unwrap();
        assert_eq!(
            (proxied.proxy(8080), proxied.proxy(80)),
            (Some(ProxyHeader::V1), None)
        );
    }

    fn port(number: u32, protocol: Protocol, mode: PublishMode) -> pb::PortConfig {
        pb::PortConfig {
            name: "web".into(),
            protocol: protocol.into(),
            published_port: number,
            publish_mode: mode.into(),
            ..pb::PortConfig::default()
        }
    }

    #[test]
    fn port_names_carry_the_proxy_version() {
        let proxied = read("pontoon.publish.53.proxy", "v2").unwrap();
        let ingress = |number, protocol| port(number, protocol, PublishMode::Ingress);
        let mut ports = [
            ingress(53, Protocol::Tcp),
            ingress(53, Protocol::Udp),
            ingress(80, Protocol::Tcp),
        ];
        let names = |ports: &[pb::PortConfig]| -> Vec<String> {
            ports.iter().map(|p| p.name.clone()).collect()
        };
        for _ in 0..2 {
            proxied.apply_to(&mut ports).unwrap();
            assert_eq!(names(&ports), ["web;pontoon.proxy=v2", "web", "web"]);
        }
        PublishOptions::default().apply_to(&mut ports).unwrap();
        assert_eq!(names(&ports), ["web"; 3]);

        let refused = |port| proxied.apply_to(&mut [port]).unwrap_err().message;
        assert_eq!(
            refused(ingress(53, Protocol::Udp)),
            "port 53 is published for udp: a PROXY header can be sent by TCP only"
        );
        let host = refused(port(53, Protocol::Tcp, PublishMode::Host));
        assert!(
            host.starts_with("port 53 is published in host mode"),
            "{host}"
        );
        // A port without a number may still be allocated the number 53.
        proxied.apply_to(&mut [ingress(0, Protocol::Udp)]).unwrap();
    }

    #[test]
    fn source_nat_and_proxy_exclude_each_other() {
        let labels = [("source", "nat"), ("proxy", "v2")]
            .map(|(option, value)| (format!("pontoon.publish.80.{option}"), value.to_owned()));
        let error = publish_options(labels.iter().map(|(a, b)| (a, b))).unwrap_err();
        assert!(
            error.message.contains("exclude each other"),
            "{}",
            error.message
        );
    }

    #[test]
    fn unknown_labels_and_values_are_refused() {
        for (label, value) in [
            ("pontoon.publish.8080.source", "mine"),
            ("pontoon.publish.8080.bind", "eth0"),
            ("pontoon.publish.8080.bind", "fd00::1"),
            ("pontoon.publish.8080.speed", "high"),
            ("pontoon.publish.8080.proxy", "v3"),
            ("pontoon.publish.http.source", "nat"),
            ("pontoon.publish.70000.source", "nat"),
        ] {
            let error = read(label, value).unwrap_err();
            assert!(
                error.message.starts_with("invalid label pontoon.publish."),
                "{error:?}"
            );
        }
    }
}
