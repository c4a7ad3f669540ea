//! Encodes and decodes the records of Docker's two tables of endpoints, and of our own third one.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use gossip::records::{EndpointRecord, IdentityRecord, PeerRecord, PortConfig};
use ipnet::IpNet;
use peers::{
    Balance, Identity, LocalEndpoint, NameRecord, Prefer, Protection, RemoteEndpoint,
    ServiceBinding, ServicePort,
};
use prost::Message;

use crate::port_name;

/// Table that says behind which node an endpoint is.
pub const PEERS: &str = "overlay_peer_table";
/// Table of endpoints' names and services.
pub const NAMES: &str = "endpoint_table";
/// Table of endpoints' identities. Its name sorts before that of [`PEERS`], so a policy is announced before the way to its endpoint.
pub const IDENTITIES: &str = "identity_table";

pub fn identity_record(identity: &Identity) -> Bytes {
    let Identity {
        container,
        service,
        stack,
        is_task,
        node,
        labels,
        stamps,
        protection,
        rules,
    } = identity.clone();
    let record = IdentityRecord {
        container,
        service,
        stack,
        is_task,
        node,
        labels,
        stamps,
        protection: protection as u32,
        rules,
    };
    record.encode_to_vec().into()
}

pub fn read_identity(value: &Bytes) -> Option<Identity> {
    let IdentityRecord {
        container,
        service,
        stack,
        is_task,
        node,
        mut labels,
        stamps,
        protection,
        rules,
    } = IdentityRecord::decode(value.clone()).ok()?;
    labels.sort_unstable();
    let protection = match protection {
        0 => Protection::None,
        1 => Protection::Audit,
        _ => Protection::Enforce,
    };
    Some(Identity {
        container,
        service,
        stack,
        is_task,
        node,
        labels,
        stamps,
        protection,
        rules,
    })
}

pub fn peer_record(endpoint: &LocalEndpoint, vtep: IpAddr) -> Bytes {
    let record = PeerRecord {
        endpoint_ip: endpoint.address.to_string(),
        endpoint_mac: endpoint.mac.to_string(),
        tunnel_endpoint_ip: vtep.to_string(),
        endpoint_ipv6: text(endpoint.address_v6),
        esp_in_udp: !endpoint.docker_esp,
        docker_esp: endpoint.docker_esp,
    };
    record.encode_to_vec().into()
}

pub fn name_record(record: &NameRecord, service_disabled: bool) -> Bytes {
    let service = &record.service;
    let record = EndpointRecord {
        name: record.name.clone(),
        service_name: service.name.clone(),
        service_id: service.id.clone(),
        virtual_ip: if service.virtual_ip.is_empty() {
            "<nil>".into()
        } else {
            service.virtual_ip.clone()
        },
        endpoint_ip: text(record.address),
        ingress_ports: service
            .ingress_ports
            .iter()
            .map(|p| PortConfig {
                name: port_name::with_proxy(&p.name, p.proxy),
                protocol: match p.protocol.as_str() {
                    "udp" => 1,
                    "sctp" => 2,
                    _ => 0,
                },
                target_port: p.target.into(),
                published_port: p.published.into(),
                concealed: p.masquerade,
                within: text(p.bind),
            })
            .collect(),
        aliases: service.aliases.clone(),
        task_aliases: record.task_aliases.clone(),
        service_disabled,
        direct: record.direct,
        routed_client: record.is_routed_client,
        sticky: service.balance.sticky,
        least: service.balance.least_connections,
        prefer: match service.balance.prefer {
            Prefer::Any => 0,
            Prefer::Node => 1,
            Prefer::Zone => 2,
        },
        zone: record.zone.clone(),
        endpoint_ipv6: text(record.address_v6),
        virtual_ipv6: service.virtual_ip_v6.clone(),
    };
    record.encode_to_vec().into()
}

/// Returns an empty text for `None`.
fn text(address: Option<impl ToString>) -> String {
    address.map_or_else(String::new, |a| a.to_string())
}

/// The same record, with the endpoint disabled: it takes no new connections.
pub fn disabled(value: &Bytes) -> Bytes {
    match EndpointRecord::decode(value.clone()) {
        Ok(record) => EndpointRecord {
            service_disabled: true,
            ..record
        }
        .encode_to_vec()
        .into(),
        Err(_) => value.clone(),
    }
}

pub fn is_disabled(value: &Bytes) -> bool {
    EndpointRecord::decode(value.clone()).is_ok_and(|r| r.service_disabled)
}

pub fn read_peer(value: &Bytes) -> Option<RemoteEndpoint> {
    let record = PeerRecord::decode(value.clone()).ok()?;
    let own: IpNet = record.endpoint_ip.parse().ok()?;
    let second: Option<IpNet> = record.endpoint_ipv6.parse().ok().filter(is_v6);
    let peer = RemoteEndpoint::container(
        std::iter::once(own).chain(second),
        parse_mac(&record.endpoint_mac)?,
        record.tunnel_endpoint_ip.parse().ok()?,
    );
    Some(RemoteEndpoint {
        runs_docker: !record.esp_in_udp && !record.docker_esp,
        docker_esp: record.docker_esp,
        ..peer
    })
}

fn is_v6(net: &IpNet) -> bool {
    net.addr().is_ipv6()
}

/// Returns `Some(None)` for a disabled endpoint, and `None` for an unusable record.
pub fn read_name(value: &Bytes) -> Option<Option<NameRecord>> {
    let record = EndpointRecord::decode(value.clone()).ok()?;
    let address: IpAddr = record.endpoint_ip.parse().ok()?;
    if record.service_disabled {
        return Some(None);
    }
    let port = |p: &PortConfig| {
        let (name, proxy) = port_name::split(&p.name);
        Some(ServicePort {
            name: name.to_owned(),
            protocol: ["tcp", "udp", "sctp"]
                .get(usize::try_from(p.protocol).ok()?)
                .map(|s| (*s).into())?,
            target: u16::try_from(p.target_port).ok()?,
            published: u16::try_from(p.published_port).ok()?,
            masquerade: p.concealed,
            // A port whose restriction cannot be read is left out, so that nodes do not answer at all addresses.
            bind: match p.within.as_str() {
                "" => None,
                within => Some(within.parse().ok()?),
            },
            // So is a port whose tasks expect an unknown version of the PROXY header.
            proxy: proxy.map(str::parse).transpose().ok()?,
        })
    };
    Some(Some(NameRecord {
        name: record.name,
        task_aliases: Box::<[_]>::from(record.task_aliases).into(),
        address: Some(address),
        address_v6: record.endpoint_ipv6.parse().ok().filter(IpAddr::is_ipv6),
        direct: record.direct,
        is_routed_client: record.routed_client,
        zone: record.zone,
        service: Arc::new(ServiceBinding {
            id: record.service_id,
            name: record.service_name,
            virtual_ip: own_address(&record.virtual_ip, IpAddr::is_ipv4),
            virtual_ip_v6: own_address(&record.virtual_ipv6, IpAddr::is_ipv6),
            aliases: record.aliases,
            ingress_ports: record.ingress_ports.iter().filter_map(port).collect(),
            balance: Balance {
                sticky: record.sticky,
                least_connections: record.least,
                prefer: match record.prefer {
                    1 => Prefer::Node,
                    2 => Prefer::Zone,
                    _ => Prefer::Any,
                },
            },
        }),
    }))
}

/// Reads a virtual IP. Docker writes `<nil>` for none.
fn own_address(text: &str, fits: fn(&IpAddr) -> bool) -> String {
    let own = text.parse::<IpAddr>().ok().filter(fits);
    own.map_or_else(String::new, |ip| ip.to_string())
}

fn parse_mac(text: &str) -> Option<netstate::Mac> {
    let mut mac = [0; 6];
    let mut parts = text.split(':');
    for byte in &mut mac {
        *byte = u8::from_str_radix(parts.next()?, 16).ok()?;
    }
    parts.next().is_none().then_some(netstate::Mac(mac))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const VTEP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 1, 10));

    pub fn endpoint(name: Option<&str>) -> LocalEndpoint {
        LocalEndpoint {
            identity: None,
            address: "10.0.1.5/24".parse().unwrap(),
            address_v6: None,
            mac: netstate::Mac([2, 0x42, 10, 0, 1, 5]),
            tunnelled: true,
            docker_esp: false,
            record: name.map(|name| NameRecord {
                name: name.into(),
                address: Some("10.0.1.5".parse().unwrap()),
                ..Default::default()
            }),
        }
    }

    #[test]
    fn peer_record_has_the_reference_bytes() {
        let expected = "0a0b31302e302e312e352f3234121130323a34323a30613a30303a30313a30351a0c3139322e3136382e312e3130";
        let bytes = peer_record(&endpoint(None), VTEP);
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex.strip_suffix("c83e01"), Some(expected), "{hex}");
        let peer = read_peer(&bytes).unwrap();
        assert!(!peer.runs_docker);
        let dockers = bytes.slice(..expected.len() / 2);
        assert!(read_peer(&dockers).unwrap().runs_docker);
        assert_eq!(
            (peer.destinations, peer.vtep),
            (vec!["10.0.1.5/32".parse().unwrap()], VTEP)
        );
    }

    #[test]
    fn both_addresses_round_trip() {
        let mut both = endpoint(Some("c1"));
        both.address_v6 = "fd61::5/64".parse().ok();
        let peer = read_peer(&peer_record(&both, VTEP)).unwrap();
        assert_eq!(
            peer.destinations,
            ["10.0.1.5/32", "fd61::5/128"].map(|d| d.parse().unwrap())
        );
        let mut name = both.record.unwrap();
        name.address_v6 = "fd61::5".parse().ok();
        Arc::make_mut(&mut name.service).virtual_ip_v6 = "fd61::2".into();
        let read = read_name(&name_record(&name, false)).unwrap().unwrap();
        assert_eq!(read, name);
        // The second address has to be an IPv6 address.
        name.address_v6 = "10.0.1.6".parse().ok();
        let read = read_name(&name_record(&name, false)).unwrap().unwrap();
        assert_eq!(read.address_v6, None);
    }

    #[test]
    fn the_proxy_header_round_trips_in_the_ports_name() {
        let mut name = endpoint(Some("web")).record.unwrap();
        Arc::make_mut(&mut name.service).ingress_ports = vec![ServicePort {
            name: "http".into(),
            protocol: "tcp".into(),
            target: 80,
            published: 8080,
            masquerade: false,
            bind: None,
            proxy: Some(peers::ProxyHeader::V2),
        }];
        let bytes = name_record(&name, false);
        assert_eq!(read_name(&bytes).unwrap().unwrap(), name);
        // A port with an unknown header is left out.
        let mut record = EndpointRecord::decode(bytes).unwrap();
        record.ingress_ports[0].name = "http;pontoon.proxy=v9".into();
        let read = read_name(&record.encode_to_vec().into()).unwrap().unwrap();
        assert_eq!(read.service.ingress_ports, []);
    }

    #[test]
    fn an_endpoint_with_only_ipv6_round_trips() {
        let mut six = endpoint(Some("c1"));
        six.address = "fd61::5/64".parse().unwrap();
        let peer = read_peer(&peer_record(&six, VTEP)).unwrap();
        assert_eq!(peer.destinations, ["fd61::5/128".parse().unwrap()]);
        let mut name = six.record.unwrap();
        name.address = "fd61::5".parse().ok();
        Arc::make_mut(&mut name.service).virtual_ip_v6 = "fd61::2".into();
        let read = read_name(&name_record(&name, false)).unwrap().unwrap();
        assert_eq!(read, name);
    }

    #[test]
    fn unusable_records_are_refused() {
        assert!(read_peer(&Bytes::from_static(b"\xff\xff")).is_none());
        assert!(read_name(&Bytes::new()).is_none(), "no address");
        assert!(parse_mac("02:42:0a:00:01").is_none());
        assert!(parse_mac("02:42:0a:00:01:05:06").is_none());
    }
}
