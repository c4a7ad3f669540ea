//! Messages of the generic netlink family `wireguard`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use rustix::io::Errno;

use crate::netlink::wire::{self, Msg, attr, attrs, ip_bytes};
use crate::netlink::{Nack, Socket};
use crate::row::{Ns, Row, SecretKey, WireGuard, WireGuardPeer};

const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

const CMD_GET_DEVICE: u8 = 0;
const CMD_SET_DEVICE: u8 = 1;

const DEVICE_IFNAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_LISTEN_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;

const PEER_PUBLIC_KEY: u16 = 1;
const PEER_PRESHARED_KEY: u16 = 2;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_ALLOWED_IPS: u16 = 9;
const REMOVE_ME: u32 = 1;
const REPLACE_ALLOWED_IPS: u32 = 2;

const ALLOWED_FAMILY: u16 = 1;
const ALLOWED_ADDRESS: u16 = 2;
const ALLOWED_PREFIX: u16 = 3;

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// Builds `struct genlmsghdr`.
fn header(command: u8) -> [u8; 4] {
    [command, 1, 0, 0]
}

/// Looks up the number that the kernel gave to the family. Loads the module if needed.
pub fn family(socket: &mut Socket) -> Result<u16, Nack> {
    let mut msg = Msg::new(GENL_ID_CTRL, 0, &header(CTRL_CMD_GETFAMILY));
    msg.str(CTRL_ATTR_FAMILY_NAME, "wireguard");
    let reply = socket.request(msg)?;
    let id =
        reply.and_then(|(_, body)| wire::u16_at(attr(body.get(4..)?, CTRL_ATTR_FAMILY_ID)?, 0));
    id.ok_or(Errno::PROTO.into())
}

pub fn set_device(family: u16, device: &WireGuard) -> Msg {
    let mut msg = Msg::new(family, 0, &header(CMD_SET_DEVICE));
    msg.str(DEVICE_IFNAME, &device.link)
        .put(DEVICE_PRIVATE_KEY, &device.private_key.0)
        .put(DEVICE_LISTEN_PORT, &device.port.to_ne_bytes());
    msg
}

pub fn set_peer(family: u16, peer: &WireGuardPeer) -> Msg {
    change_peer(family, peer, |msg| {
        let shared_key = peer.shared_key.as_ref().map_or([0; 32], |key| key.0);
        msg.u32(PEER_FLAGS, REPLACE_ALLOWED_IPS)
            .put(PEER_PRESHARED_KEY, &shared_key)
            .put(PEER_ENDPOINT, &sockaddr(peer.endpoint))
            .put(PEER_KEEPALIVE, &peer.keepalive.to_ne_bytes())
            .nest(PEER_ALLOWED_IPS, |list| {
                for subnet in &peer.allowed {
                    let family = if subnet.addr().is_ipv4() {
                        AF_INET
                    } else {
                        AF_INET6
                    };
                    list.nest(0, |item| {
                        item.put(ALLOWED_FAMILY, &family.to_ne_bytes())
                            .put(ALLOWED_ADDRESS, &ip_bytes(subnet.addr()))
                            .u8(ALLOWED_PREFIX, subnet.prefix_len());
                    });
                }
            });
    })
}

pub fn remove_peer(family: u16, peer: &WireGuardPeer) -> Msg {
    change_peer(family, peer, |msg| {
        msg.u32(PEER_FLAGS, REMOVE_ME);
    })
}

fn change_peer(family: u16, peer: &WireGuardPeer, fill: impl FnOnce(&mut Msg)) -> Msg {
    let mut msg = Msg::new(family, 0, &header(CMD_SET_DEVICE));
    msg.str(DEVICE_IFNAME, &peer.link)
        .nest(DEVICE_PEERS, |list| {
            list.nest(0, |item| {
                item.put(PEER_PUBLIC_KEY, &peer.public_key);
                fill(item);
            });
        });
    msg
}

/// Reads a link's settings and peers.
pub fn read(socket: &mut Socket, ns: &Ns, link: &str) -> Result<Vec<Row>, Nack> {
    let family = family(socket)?;
    let mut msg = Msg::new(family, 0, &header(CMD_GET_DEVICE));
    msg.str(DEVICE_IFNAME, link);
    let mut rows: Vec<Row> = Vec::new();
    for (_, body) in socket.dump(msg)? {
        let body = body.get(4..).unwrap_or_default();
        if let (Some(key), Some(port)) = (
            attr(body, DEVICE_PRIVATE_KEY),
            attr(body, DEVICE_LISTEN_PORT),
        ) {
            rows.push(Row::WireGuard(WireGuard {
                ns: ns.clone(),
                link: link.to_owned(),
                port: wire::u16_at(port, 0).unwrap_or_default(),
                private_key: SecretKey(key.try_into().unwrap_or_default()),
            }));
        }
        let peers = attr(body, DEVICE_PEERS).unwrap_or_default();
        for peer in attrs(peers).filter_map(|(_, peer)| parse_peer(peer, ns, link)) {
            match rows.last_mut() {
                // The kernel splits a long list of addresses over several messages.
                Some(Row::WireGuardPeer(last)) if last.public_key == peer.public_key => {
                    last.allowed.extend(peer.allowed);
                }
                _ => rows.push(Row::WireGuardPeer(peer)),
            }
        }
    }
    Ok(rows)
}

fn parse_peer(peer: &[u8], ns: &Ns, link: &str) -> Option<WireGuardPeer> {
    let shared_key: Option<[u8; 32]> =
        attr(peer, PEER_PRESHARED_KEY).and_then(|key| key.try_into().ok());
    let allowed = attrs(attr(peer, PEER_ALLOWED_IPS).unwrap_or_default());
    let allowed = allowed.filter_map(|(_, item)| {
        let prefix = *attr(item, ALLOWED_PREFIX)?.first()?;
        IpNet::new(wire::ip(attr(item, ALLOWED_ADDRESS)?)?, prefix).ok()
    });
    let keepalive = attr(peer, PEER_KEEPALIVE).and_then(|value| wire::u16_at(value, 0));
    Some(WireGuardPeer {
        ns: ns.clone(),
        link: link.to_owned(),
        public_key: attr(peer, PEER_PUBLIC_KEY)?.try_into().ok()?,
        shared_key: shared_key.filter(|key| *key != [0; 32]).map(SecretKey),
        endpoint: attr(peer, PEER_ENDPOINT)
            .and_then(parse_sockaddr)
            .unwrap_or(SocketAddr::from(([0; 4], 0))),
        allowed: allowed.collect::<BTreeSet<IpNet>>(),
        keepalive: keepalive.unwrap_or_default(),
    })
}

/// Builds `struct sockaddr_in` or `sockaddr_in6`.
fn sockaddr(address: SocketAddr) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(28);
    let family = if address.is_ipv4() { AF_INET } else { AF_INET6 };
    bytes.extend(family.to_ne_bytes());
    bytes.extend(address.port().to_be_bytes());
    match address.ip() {
        IpAddr::V4(ip) => {
            bytes.extend(ip.octets());
            bytes.resize(16, 0);
        }
        IpAddr::V6(ip) => {
            bytes.extend([0; 4]);
            bytes.extend(ip.octets());
            bytes.resize(28, 0);
        }
    }
    bytes
}

fn parse_sockaddr(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?);
    let ip = match wire::u16_at(bytes, 0)? {
        AF_INET => wire::ip(bytes.get(4..8)?)?,
        AF_INET6 => wire::ip(bytes.get(8..24)?)?,
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}
