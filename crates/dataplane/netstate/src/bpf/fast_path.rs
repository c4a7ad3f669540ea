//! The fast path of overlay networks: its programs and the entries of its maps (`bpf/fast_path.h` says how it works).
//!
//! Programs and maps stay with the links while the daemon restarts. The programs on a link of the host lead to the maps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::link::{Direction, LinkProgram, Slot};
use super::object::{File, Loaded, Source};
use super::sys::{self, Map, Shape};
use crate::netns::within_new;
use crate::report::{FastPathUse, Traffic};
use crate::row::Mac;
use crate::rtnetlink::link::LOOPBACK;

pub(super) static NETWORK: &File = &File(*include_bytes!(concat!(
    env!("OUT_DIR"),
    "/fast_path_network.o"
)));
pub(super) static HOST: &File = &File(*include_bytes!(concat!(
    env!("OUT_DIR"),
    "/fast_path_host.o"
)));

/// The fast path gives this mark to a VXLAN packet whose source MAC belongs to a container on another host than its sender. Firewall
/// rules decide what becomes of it.
pub const SPOOFED_MAC_MARK: u32 = 0x7000_0070;

/// Longer than the programs rely on the kernel's decision about a packet, so that [`FastPath::use_with`] may be called a while
/// after that packet.
const RECENT: Duration = Duration::from_secs(1);

/// Sizes of `struct flow`, `struct slot` and `struct traffic`.
const FLOW: usize = 60;
const SLOT: usize = 64;
pub(super) const TRAFFIC: usize = 32 * SLOT;
/// `enum direction`
const SENT: u8 = 0;
const RECEIVED: u8 = 1;
/// Flags of `struct place`.
const ROUTER: u32 = 1;
const SELF_MANAGED: u32 = 2;
const ON_DOCKER: u32 = 4;
const FILTERED: u32 = 1 << 31;

/// The host where a container is. `port` is the index of its veth in the network's namespace if that is this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub host: Ipv4Addr,
    pub port: Option<u32>,
    /// It sends packets of others on.
    pub is_router: bool,
    /// Packets to it have to pass its policy filter.
    pub is_filtered: bool,
    /// It is on this host, in a [self-managed](crate::Row::SelfManaged) namespace.
    pub is_self_managed: bool,
    /// Its MAC is in [`docker_macs`](crate::docker_macs).
    pub is_on_docker: bool,
}

/// The properties of a network's tunnels, and the links that packets cross between its namespace and that of its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub vni: u32,
    pub udp_port: u16,
    /// The VTEP of this host.
    pub host: Ipv4Addr,
    /// Indices of the crossing's outer end, of its end in the network's namespace, and of the VXLAN device.
    pub outside: u32,
    pub inside: u32,
    pub vxlan: u32,
}

/// The programs of one network, by the link that they are for.
pub struct NetworkPrograms {
    pub container: LinkProgram,
    pub inside: LinkProgram,
    pub outside: LinkProgram,
    pub vxlan: LinkProgram,
}

/// The programs and maps for all networks whose VXLAN sockets are in one namespace.
pub struct FastPath {
    /// The programs for the link that has the host's VTEP address.
    pub uplink: [LinkProgram; 2],
    /// The program for containers' links, by VNI.
    pub send: BTreeMap<u32, LinkProgram>,
    places: Map,
    networks: Map,
    routes: Map,
    flows: Map,
    traffic: Map,
    suspended: Map,
    /// Why the fast path is suspended.
    suspension: Option<String>,
}

/// Opens the maps that these programs use.
fn maps_of(programs: &[LinkProgram]) -> io::Result<BTreeMap<String, (Shape, Map)>> {
    let mut maps = BTreeMap::new();
    for program in programs {
        maps.extend(sys::maps(&program.fd)?);
    }
    Ok(maps)
}

impl FastPath {
    /// Loads and attaches the programs in a namespace of their own.
    pub fn probe() -> io::Result<()> {
        within_new(|| {
            let programs = Self::start(Slot::Usual, &[])?.uplink;
            programs.iter().try_for_each(|p| p.attach(LOOPBACK))
        })
    }

    /// Whether the kernel has all that the fast path needs.
    pub fn is_supported() -> bool {
        let attached = Self::probe();
        if let Err(error) = &attached {
            tracing::info!(%error, "the fast path is unavailable: cannot attach eBPF programs to a link");
        }
        attached.is_ok()
    }

    /// Loads the programs for all networks. `former` are those of a previous run, whose maps are taken over.
    pub fn start(uplink: Slot, former: &[LinkProgram]) -> io::Result<Self> {
        let [receive, note_route] = match uplink {
            Slot::Usual => ["receive", "note_route"],
            Slot::First => ["ip_receive", "ip_note_route"],
        };
        let Loaded {
            mut programs,
            mut maps,
        } = Source::read(HOST)?.load(maps_of(former)?)?;
        let mut map = |name| maps.remove(name).ok_or(io::ErrorKind::NotFound);
        Ok(Self {
            uplink: [
                LinkProgram::take(&mut programs, receive, Direction::Ingress)?,
                LinkProgram::take(&mut programs, note_route, Direction::Egress)?,
            ],
            send: BTreeMap::new(),
            places: map("places")?,
            networks: map("networks")?,
            routes: map("routes")?,
            flows: map("flows")?,
            traffic: map("traffic")?,
            suspended: map("suspended")?,
            suspension: None,
        })
    }

    /// Loads the programs of a network.
    pub fn add_network(&self, tunnel: Tunnel) -> io::Result<NetworkPrograms> {
        let shared = maps_of(&self.uplink)?;
        let Loaded { mut programs, maps } = Source::read(NETWORK)?.load(shared)?;
        let own = maps.get("own").ok_or(io::ErrorKind::NotFound)?;
        own.set(&[0; 4], &own_value(tunnel))?;
        let mut program = |name| LinkProgram::take(&mut programs, name, Direction::Ingress);
        Ok(NetworkPrograms {
            container: program("send")?,
            inside: program("deliver")?,
            outside: program("leave")?,
            vxlan: program("note_sender")?,
        })
    }

    /// Starts to use the fast path of a network whose programs are attached.
    pub fn set_network(&self, tunnel: Tunnel) -> io::Result<()> {
        let key = tunnel.vni.to_ne_bytes();
        if self.traffic.get(&key)?.is_none() {
            self.traffic.set(&key, &[0; TRAFFIC])?;
        }
        self.networks.set(&key, &network_value(tunnel))
    }

    /// Whether the receiving program knows the network.
    pub fn has_network(&self, tunnel: Tunnel) -> io::Result<bool> {
        let found = self.networks.get(&tunnel.vni.to_ne_bytes())?;
        Ok(found.is_some_and(|value| value == network_value(tunnel)))
    }

    pub fn place(&self, vni: u32, mac: Mac) -> io::Result<Option<Place>> {
        let value = self.places.get(&place_key(vni, mac))?;
        Ok(value.as_deref().and_then(parse_place))
    }

    /// Sets the place of a container. `None` removes it.
    pub fn set_place(&self, vni: u32, mac: Mac, place: Option<Place>) -> io::Result<()> {
        let key = place_key(vni, mac);
        let Some(place) = place else {
            return self.places.remove(&key);
        };
        self.places.set(&key, &place_value(place))
    }

    /// Whether the kernel has just sent a VXLAN packet to this host, and accepted one from it, so that others may pass by it.
    pub fn use_with(&self, host: Ipv4Addr) -> io::Result<FastPathUse> {
        if let Some(reason) = &self.suspension {
            return Ok(FastPathUse::Suspended(reason.clone()));
        }
        let is_recent = |direction| {
            let value = self.flows.get(&any_flow_key(host, direction))?;
            let time = value.as_deref().and_then(|v| v.first_chunk::<8>());
            let time = time.map(|t| Duration::from_nanos(u64::from_ne_bytes(*t)));
            io::Result::Ok(time.is_some_and(|time| sys::now().saturating_sub(time) < RECENT))
        };
        Ok(match (is_recent(SENT)?, is_recent(RECEIVED)?) {
            (true, true) => FastPathUse::BothWays,
            (false, _) => FastPathUse::NotSending,
            (_, false) => FastPathUse::NotReceiving,
        })
    }

    /// Returns the hosts that packets were sent to since the last call. The next packet to each notes its route again.
    pub fn take_destinations(&self) -> io::Result<Vec<IpAddr>> {
        let mut hosts = Vec::new();
        for key in self.routes.keys()? {
            self.routes.remove(&key)?;
            hosts.extend(key.first_chunk::<4>().map(|host| IpAddr::from(*host)));
        }
        Ok(hosts)
    }

    pub fn suspension(&self) -> Option<&str> {
        self.suspension.as_deref()
    }

    /// With a reason, leaves all packets between hosts to the kernel.
    pub fn set_suspension(&mut self, reason: Option<String>) -> io::Result<()> {
        let value = words([reason.is_some().into()]);
        self.suspended.set(&[0; 4], &value)?;
        self.suspension = reason;
        Ok(())
    }

    /// Adds the frames that a network has exchanged with other hosts to `sum`.
    pub fn add_traffic(&self, vni: u32, sum: &mut Traffic) -> io::Result<()> {
        let slots = self.traffic.get(&vni.to_ne_bytes())?.unwrap_or_default();
        add_slots(&slots, sum);
        Ok(())
    }

    /// Removes a network and its containers from the maps.
    pub fn remove_network(&self, vni: u32) -> io::Result<()> {
        self.retain_entries(|key| !key.starts_with(&vni.to_ne_bytes()))
            .map(drop)
    }

    /// Removes the entries of all networks and containers except these. Returns how many were removed.
    pub fn retain(
        &self,
        networks: &BTreeSet<u32>,
        places: &BTreeSet<(u32, Mac)>,
    ) -> io::Result<usize> {
        let networks = networks.iter().map(|vni| vni.to_ne_bytes().to_vec());
        let places = places
            .iter()
            .map(|(vni, mac)| place_key(*vni, *mac).to_vec());
        let wanted: BTreeSet<_> = networks.chain(places).collect();
        self.retain_entries(|key| wanted.contains(key))
    }

    /// Removes all entries except those with these keys. Containers come first: packets that no entry names are left to the kernel.
    fn retain_entries(&self, keep: impl Fn(&[u8]) -> bool) -> io::Result<usize> {
        let mut removed = 0;
        for map in [&self.places, &self.networks, &self.traffic] {
            for key in map.keys()?.iter().filter(|key| !keep(key)) {
                map.remove(key)?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}

fn words<const N: usize>(words: [u32; N]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

pub(super) fn own_value(tunnel: Tunnel) -> Vec<u8> {
    words([tunnel.vni, tunnel.inside])
}

pub(super) fn network_value(tunnel: Tunnel) -> Vec<u8> {
    let host = u32::from_ne_bytes(tunnel.host.octets());
    words([host, tunnel.udp_port.into(), tunnel.outside])
}

pub(super) fn place_key(vni: u32, mac: Mac) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&vni.to_ne_bytes());
    key[4..10].copy_from_slice(&mac.0);
    key
}

pub(super) fn place_value(place: Place) -> Vec<u8> {
    let host = u32::from_ne_bytes(place.host.octets());
    let flags = u32::from(place.is_router) * ROUTER
        + u32::from(place.is_filtered) * FILTERED
        + u32::from(place.is_self_managed) * SELF_MANAGED
        + u32::from(place.is_on_docker) * ON_DOCKER;
    words([host, place.port.unwrap_or_default(), flags])
}

pub(super) fn parse_place(value: &[u8]) -> Option<Place> {
    let [host, port, flags] = value.as_chunks::<4>().0 else {
        return None;
    };
    let port = u32::from_ne_bytes(*port);
    let flags = u32::from_ne_bytes(*flags);
    Some(Place {
        host: Ipv4Addr::from(*host),
        port: (port != 0).then_some(port),
        is_router: flags & ROUTER != 0,
        is_filtered: flags & FILTERED != 0,
        is_self_managed: flags & SELF_MANAGED != 0,
        is_on_docker: flags & ON_DOCKER != 0,
    })
}

/// Returns the key that stands for the latest flow to or from a host.
pub(super) fn any_flow_key(host: Ipv4Addr, direction: u8) -> [u8; FLOW] {
    let mut key = [0; FLOW];
    key[..4].copy_from_slice(&host.octets());
    key[4] = direction;
    key
}

/// Adds the counters of a `struct traffic` to `sum`.
pub(super) fn add_slots(slots: &[u8], sum: &mut Traffic) {
    for slot in slots.as_chunks::<SLOT>().0 {
        let counter = |index: usize| u64::from_ne_bytes(slot.as_chunks().0[index]);
        sum.sent_packets += counter(0);
        sum.received_packets += counter(1);
        sum.sent_bytes += counter(2);
        sum.received_bytes += counter(3);
    }
}
