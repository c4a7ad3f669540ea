//! The fast path of overlay networks. What its maps contain follows from the rows of the network's namespace: containers are
//! veth links on the VXLAN device's bridge, and forwarding entries lead to the hosts of others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use super::batch::Batch;
use crate::bpf::{Direction, FastPath, LinkProgram, Place, Slot, Tunnel};
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netns::within;
use crate::report::{FastPathUse, RecentTraffic, Traffic};
use crate::row::key::{Item, Key};
use crate::row::{Link, LinkKind, Mac, Ns, Row};
use crate::rtnetlink::{address, link};
use crate::service_flows::is_on_docker;

/// A `FastPath` row together with the row of its VXLAN device.
#[derive(Clone, Copy)]
pub(super) struct Path<'a> {
    row: &'a Row,
    ns: &'a Ns,
    /// The namespace of the device's socket, and of the crossing's outer end.
    pub sockets: &'a Ns,
    vni: u32,
    pub udp_port: u16,
    /// The VTEP of this host.
    host: Ipv4Addr,
    vxlan: &'a str,
    bridge: Option<&'a str>,
    crossing: &'a str,
}

/// A container on this host.
#[derive(Clone, Copy)]
struct Container<'a> {
    mac: Mac,
    /// Its veth in the network's namespace.
    link: &'a str,
    is_router: bool,
    is_filtered: bool,
    is_self_managed: bool,
}

impl Container<'_> {
    fn place(self, host: Ipv4Addr, port: Option<u32>) -> Place {
        Place {
            host,
            port,
            is_router: self.is_router,
            is_filtered: self.is_filtered,
            is_self_managed: self.is_self_managed,
            is_on_docker: false,
        }
    }
}

/// Sysctls of containers that route packets, in both spellings.
const FORWARDING: [&str; 4] = [
    "net/ipv4/ip_forward",
    "net.ipv4.ip_forward",
    "net/ipv6/conf/all/forwarding",
    "net.ipv6.conf.all.forwarding",
];

impl<'a> Path<'a> {
    pub fn all_in(desired: &'a Desired, ns: &'a Ns) -> impl Iterator<Item = Path<'a>> {
        let first = Key {
            ns: ns.clone(),
            item: Item::FastPath(String::new()),
        };
        let rows = desired.from(&first).map(|(_, row)| row);
        rows.map_while(move |row| match row {
            Row::FastPath {
                ns: of,
                vxlan,
                vni,
                crossing,
            } if of == ns => Some((row, vxlan, *vni, crossing)),
            _ => None,
        })
        .filter_map(move |(row, vxlan, vni, crossing)| {
            let link = |name: &String| {
                let (ns, item) = (ns.clone(), Item::Link(name.clone()));
                match desired.get(&Key { ns, item }) {
                    Some(Row::Link(link)) => Some(link),
                    _ => None,
                }
            };
            let device = link(vxlan)?;
            let LinkKind::Vxlan {
                port,
                local: Some(IpAddr::V4(host)),
                socket_ns: ref sockets,
                ..
            } = device.kind
            else {
                return None;
            };
            // A crossing to another namespace would let packets of an encrypted network leave in the clear.
            if !matches!(&link(crossing)?.kind, LinkKind::Veth { peer } if peer.ns == *sockets) {
                return None;
            }
            Some(Path {
                row,
                ns,
                sockets,
                vni,
                udp_port: port,
                host,
                vxlan,
                bridge: device.master.as_deref(),
                crossing,
            })
        })
    }

    /// The container behind a link of this path.
    fn container<'b>(&self, desired: &Desired, link: &'b Link) -> Option<Container<'b>> {
        let forwards = |ns: &Ns, key: &str| {
            let item = Item::Sysctl(key.to_owned());
            let row = desired.get(&Key {
                ns: ns.clone(),
                item,
            });
            matches!(row, Some(Row::Sysctl { value, .. }) if value == "1")
        };
        if link.master.as_deref() != self.bridge {
            return None;
        }
        let (mac, is_router) = match &link.kind {
            LinkKind::Veth { peer } => (
                peer.mac?,
                FORWARDING.iter().any(|key| forwards(&peer.ns, key)),
            ),
            LinkKind::VethUnmanagedPeer { mac, .. } => ((*mac)?, false),
            _ => return None,
        };
        Some(Container {
            mac,
            link: &link.name,
            is_router,
            is_filtered: desired
                .get(&Key::policy_filter(&link.ns, &link.name))
                .is_some(),
            is_self_managed: desired.has_self_managed_peer(link),
        })
    }

    /// The containers on this host.
    fn containers(&self, desired: &'a Desired) -> Vec<Container<'a>> {
        let rows = desired.in_ns(self.ns).filter_map(|(_, row)| match row {
            Row::Link(link) => self.container(desired, link),
            _ => None,
        });
        rows.collect()
    }

    /// The containers on other hosts.
    fn peers(&self, desired: &'a Desired) -> Vec<Mac> {
        let rows = desired
            .peer_entries_in(self.ns)
            .filter_map(|row| match row {
                Row::Fdb { link, mac, .. } if link == self.vxlan && mac != Mac::ANY => Some(mac),
                _ => None,
            });
        rows.collect()
    }

    /// The host that a forwarding entry leads to.
    fn peer(&self, desired: &Desired, mac: Mac) -> Option<Place> {
        let key = Key {
            ns: self.ns.clone(),
            item: Item::Fdb(self.vxlan.to_owned(), mac, None),
        };
        match &*desired.row(&key)? {
            Row::Fdb {
                dst: IpAddr::V4(host),
                ..
            } => Some(Place {
                host: *host,
                port: None,
                is_router: false,
                is_filtered: false,
                is_self_managed: false,
                is_on_docker: is_on_docker(desired, self.ns, mac),
            }),
            _ => None,
        }
    }
}

const DIRECTIONS: [Direction; 2] = [Direction::Ingress, Direction::Egress];

/// The uplink is a NIC on the host, and a TUN device elsewhere.
fn uplink_slot(sockets: &Ns) -> Slot {
    match sockets {
        Ns::Host => Slot::Usual,
        Ns::Named(_) => Slot::First,
    }
}

impl Batch<'_> {
    pub(super) fn change_fast_paths(&mut self, changes: &[Change]) {
        let desired = self.desired;
        let mut started = BTreeSet::new();
        let is_about_paths = |change: &&Change| {
            matches!(
                change.key.item,
                Item::FastPath(_) | Item::Link(_) | Item::Fdb(..)
            )
        };
        for change in changes.iter().filter(is_about_paths) {
            let row = change.new.as_ref().or(change.old.as_ref());
            let (affected, result) = match row {
                Some(Row::FastPath { vni, .. }) if change.new.is_none() => {
                    self.outcome.done.push(change.clone());
                    (row, self.kernel.stop_fast_path(*vni))
                }
                Some(Row::FastPath { .. }) => {
                    self.outcome.done.push(change.clone());
                    (row, Ok(()))
                }
                _ => (None, Ok(())),
            };
            if let (Some(row), Err(error)) = (affected, result) {
                tracing::warn!(%error, "cannot remove {row}");
            }
            for path in Path::all_in(desired, &change.key.ns) {
                if started.contains(&path.vni) {
                    continue;
                }
                let result = match &change.key.item {
                    // Its programs and maps refer to these links.
                    Item::FastPath(vxlan) | Item::Link(vxlan)
                        if change.new.is_some()
                            && (vxlan == path.vxlan || vxlan == path.crossing) =>
                    {
                        started.insert(path.vni);
                        self.kernel.start_fast_path(path, desired)
                    }
                    Item::Link(_) => {
                        let Some(Row::Link(link)) = row else { continue };
                        let Some(container) = path.container(desired, link) else {
                            continue;
                        };
                        match change.new {
                            Some(_) => self.kernel.place_container(path, container),
                            None => self.kernel.place_peer(path, desired, container.mac, true),
                        }
                    }
                    Item::Fdb(link, mac, None) if link == path.vxlan => {
                        self.kernel.place_peer(path, desired, *mac, false)
                    }
                    _ => continue,
                };
                if let Err(error) = result {
                    tracing::warn!(%error, "cannot set up {}: packets go through bridge and VXLAN device", path.row);
                }
            }
        }
        // A container may begin to forward after its links were placed, as the ingress sandbox
        // does when the daemon restarts. A sidecar makes it self-managed.
        for Change { key, .. } in changes {
            let forwards =
                matches!(&key.item, Item::Sysctl(name) if FORWARDING.contains(&name.as_str()));
            if (forwards || key.item == Item::SelfManaged)
                && let Err(error) = self.kernel.place_links_again(&key.ns, desired)
            {
                tracing::warn!(netns = %key.ns, %error, "cannot update a forwarding container in the fast path");
            }
        }
    }
}

impl Kernel {
    fn start_fast_path(&mut self, path: Path<'_>, desired: &Desired) -> Result<(), Error> {
        let failed = |e: io::Error| Error::new("eBPF programs for links", e);
        let tunnel = self.tunnel(path)?;
        let uplink = self.uplink(path)?;
        // The network's sockets may have moved from another namespace.
        let mut others = self.fast_paths.iter().filter(|(ns, _)| *ns != path.sockets);
        if others.any(|(_, other)| other.send.contains_key(&path.vni)) {
            self.stop_fast_path(path.vni)?;
        }
        self.load_fast_path(path.sockets)?;
        self.follow_firewall(desired);
        let Some(fast_path) = self.fast_paths.get_mut(path.sockets) else {
            return Ok(());
        };
        let network = fast_path.add_network(tunnel).map_err(failed)?;
        let attach_inside = || {
            network.inside.attach(tunnel.inside)?;
            network.vxlan.attach(tunnel.vxlan)
        };
        let attach_outside = || {
            let attach_uplink = |link| fast_path.uplink.iter().try_for_each(|p| p.attach(link));
            network.outside.attach(tunnel.outside)?;
            uplink.into_iter().try_for_each(attach_uplink)
        };
        let inside = within(self.namespaces.get(path.ns)?.fd(), attach_inside);
        inside.flatten().map_err(failed)?;
        within(self.namespaces.get(path.sockets)?.fd(), attach_outside)
            .flatten()
            .and_then(|()| fast_path.set_network(tunnel))
            .map_err(failed)?;
        fast_path.send.insert(path.vni, network.container);
        for container in path.containers(desired) {
            self.place_container(path, container)?;
        }
        for mac in path.peers(desired) {
            self.place_peer(path, desired, mac, false)?;
        }
        Ok(())
    }

    /// Looks up the links of a path.
    fn tunnel(&mut self, path: Path<'_>) -> Result<Tunnel, Error> {
        let found = self.links(path.ns, &[path.crossing, path.vxlan])?;
        let [Some(crossing), Some(vxlan)] = &found[..] else {
            return Err(Error::new(path.row, "a link is missing"));
        };
        Ok(Tunnel {
            vni: path.vni,
            udp_port: path.udp_port,
            host: path.host,
            outside: crossing.other,
            inside: crossing.index,
            vxlan: vxlan.index,
        })
    }

    /// Finds the link that has the VTEP's address. Returns `None` if that is a tunnel of the host without Ethernet headers, such as
    /// WireGuard, which the programs are not made for.
    fn uplink(&mut self, path: Path<'_>) -> Result<Option<u32>, Error> {
        let socket = &mut self.namespaces.get(path.sockets)?.rtnetlink;
        let replies = socket
            .dump(address::dump())
            .map_err(|nack| Error::new("cannot read addresses", nack.errno))?;
        let mut addresses = replies
            .iter()
            .filter_map(|(_, body)| address::address_and_link(body));
        let found = addresses.find(|(ip, _)| *ip == path.host);
        // A later comparison attaches the programs when the address is back.
        let Some((_, link)) = found else {
            return Ok(None);
        };
        let reply = socket.request(link::get_by_index(link));
        let reply = reply.map_err(|nack| Error::new("cannot read links", nack.errno))?;
        let mac = reply.and_then(|(_, body)| link::parse(&body)?.mac);
        Ok((mac.is_some() == (*path.sockets == Ns::Host)).then_some(link))
    }

    /// Loads the programs for all networks with these sockets, with the maps of a previous run if there was one.
    fn load_fast_path(&mut self, sockets: &Ns) -> Result<(), Error> {
        if !self.fast_paths.contains_key(sockets) {
            let (_, former): (Vec<_>, Vec<_>) = self.programs_in(sockets)?.into_iter().unzip();
            let loaded = FastPath::start(uplink_slot(sockets), &former);
            let loaded = loaded.map_err(|e| Error::new("eBPF programs for links", e))?;
            self.fast_paths.insert(sockets.clone(), loaded);
        }
        Ok(())
    }

    /// Finds the programs of the fast path on the links of a namespace.
    fn programs_in(&mut self, ns: &Ns) -> Result<Vec<(u32, LinkProgram)>, Error> {
        let namespace = self.namespaces.get(ns)?;
        let replies = (namespace.rtnetlink.dump(link::dump()))
            .map_err(|nack| Error::new("cannot read links", nack.errno))?;
        let links = replies.iter().filter_map(|(_, body)| link::parse(body));
        let hooks = links.flat_map(|link| {
            let slot = link.mac.map_or(Slot::First, |_| Slot::Usual);
            DIRECTIONS.map(|direction| (link.index, direction, slot))
        });
        let programs = hooks.filter_map(|(link, direction, slot)| {
            Some((link, LinkProgram::on(link, direction, slot).ok()??))
        });
        within(namespace.fd(), || programs.collect())
            .map_err(|e| Error::new("cannot read eBPF programs", e))
    }

    /// Stops the fast path of a network; after the last one, packets of the uplink are not looked at any more.
    fn stop_fast_path(&mut self, vni: u32) -> Result<(), Error> {
        let mut unused = Vec::new();
        for (sockets, fast_path) in &mut self.fast_paths {
            fast_path.send.remove(&vni);
            let removed = fast_path.remove_network(vni);
            removed.map_err(|e| Error::new("eBPF maps", e))?;
            unused.extend(fast_path.send.is_empty().then(|| sockets.clone()));
        }
        unused.iter().try_for_each(|ns| self.detach_fast_path(ns))
    }

    fn detach_fast_path(&mut self, sockets: &Ns) -> Result<(), Error> {
        self.fast_paths.remove(sockets);
        let programs = self.programs_in(sockets)?;
        let detach = || programs.iter().try_for_each(|(link, p)| p.detach(*link));
        let detached = within(self.namespaces.get(sockets)?.fd(), detach).flatten();
        detached.map_err(|e| Error::new("cannot detach an eBPF program from a link", e))
    }

    /// Calls [`Self::place_again`] for each veth pair that ends in the namespace `container`.
    fn place_links_again(&mut self, container: &Ns, desired: &Desired) -> Result<(), Error> {
        for (_, outer) in desired.peers_in(container) {
            if let Item::Link(link) = &outer.item {
                self.place_again(&outer.ns, link, desired)?;
            }
        }
        Ok(())
    }

    /// Tells the fast path whether the container behind a link forwards and has a policy filter.
    pub(super) fn place_again(
        &mut self,
        ns: &Ns,
        link: &str,
        desired: &Desired,
    ) -> Result<(), Error> {
        let key = Key {
            ns: ns.clone(),
            item: Item::Link(link.to_owned()),
        };
        let Some(Row::Link(link)) = desired.get(&key) else {
            return Ok(());
        };
        for path in Path::all_in(desired, ns) {
            if let Some(container) = path.container(desired, link) {
                self.place_container(path, container)?;
            }
        }
        Ok(())
    }

    /// Sets the place of a container on this host.
    fn place_container(&mut self, path: Path<'_>, container: Container<'_>) -> Result<(), Error> {
        let failed = |e: io::Error| Error::new(format!("container {}", container.mac), e);
        let Some(link) = self.link(path.ns, container.link)? else {
            return Ok(());
        };
        let Some(fast_path) = self.fast_paths.get(path.sockets) else {
            return Ok(());
        };
        let Some(send) = fast_path.send.get(&path.vni) else {
            return Ok(());
        };
        let namespace = self.namespaces.get(path.ns)?;
        within(namespace.fd(), || send.attach(link.index))
            .flatten()
            .map_err(failed)?;
        let place = container.place(path.host, Some(link.index));
        let placed = fast_path.set_place(path.vni, container.mac, Some(place));
        placed.map_err(failed)
    }

    /// Sets the place of a container on another host, unless it is on this one. `has_left`: it was, until now.
    fn place_peer(
        &mut self,
        path: Path<'_>,
        desired: &Desired,
        mac: Mac,
        has_left: bool,
    ) -> Result<(), Error> {
        let failed = |e: io::Error| Error::new(format!("container {mac}"), e);
        let Some(fast_path) = self.fast_paths.get(path.sockets) else {
            return Ok(());
        };
        let found = fast_path.place(path.vni, mac).map_err(failed)?;
        if !has_left && found.is_some_and(|place| place.port.is_some()) {
            return Ok(());
        }
        let place = path.peer(desired, mac);
        fast_path.set_place(path.vni, mac, place).map_err(failed)
    }

    /// Finds fast paths that somebody changed.
    pub fn compare_fast_paths(&mut self, ns: &Ns, desired: &Desired) -> Vec<(Row, String)> {
        let mut differences = Vec::new();
        for path in Path::all_in(desired, ns) {
            let text = match self.is_complete(path, desired) {
                Ok(true) => continue,
                Ok(false) => format!("{} was incomplete", path.row),
                Err(error) => format!("{}: {error}", path.row),
            };
            differences.push((path.row.clone(), text));
        }
        differences
    }

    /// See [`NetState::fast_path_use`](crate::NetState::fast_path_use).
    pub fn fast_path_use(&self, sockets: &Ns, host: Ipv4Addr) -> Result<FastPathUse, Error> {
        let used = self.fast_paths.get(sockets).map(|path| path.use_with(host));
        let used = used.unwrap_or(Ok(FastPathUse::NotSending));
        used.map_err(|e| Error::new("cannot read eBPF maps", e))
    }

    /// See [`NetState::recent_traffic`](crate::NetState::recent_traffic).
    pub fn recent_traffic(&mut self, devices: &[(Ns, String)]) -> Result<RecentTraffic, Error> {
        let hosts = self
            .fast_paths
            .get(&Ns::Host)
            .map(FastPath::take_destinations)
            .transpose();
        let hosts = hosts.map_err(|e| Error::new("cannot read eBPF maps", e))?;
        let mut sent = |(ns, name): &(Ns, String)| Some(self.link(ns, name).ok()??.sent_packets);
        Ok(RecentTraffic {
            hosts: hosts.unwrap_or_default(),
            sent_packets: devices
                .iter()
                .map(|device| sent(device).unwrap_or_default())
                .collect(),
        })
    }

    /// See [`NetState::fast_path_traffic`](crate::NetState::fast_path_traffic).
    pub fn fast_path_traffic(&self, desired: &Desired) -> Result<BTreeMap<Ns, Traffic>, Error> {
        let mut traffic = BTreeMap::new();
        for ns in desired.namespaces() {
            for path in Path::all_in(desired, &ns) {
                let Some(fast_path) = self.fast_paths.get(path.sockets) else {
                    continue;
                };
                let added = fast_path.add_traffic(path.vni, traffic.entry(ns.clone()).or_default());
                added.map_err(|e| Error::new("cannot read eBPF maps", e))?;
            }
        }
        Ok(traffic)
    }

    pub fn repair_fast_paths(&mut self, ns: &Ns, desired: &Desired) -> Vec<String> {
        let differences = self.compare_fast_paths(ns, desired);
        for path in Path::all_in(desired, ns) {
            if differences.iter().any(|(row, _)| row == path.row)
                && let Err(error) = self.start_fast_path(path, desired)
            {
                tracing::warn!(%error, "cannot repair {}", path.row);
            }
        }
        differences.into_iter().map(|(_, text)| text).collect()
    }

    /// Whether all programs of a path are attached, and its maps have all entries.
    fn is_complete(&mut self, path: Path<'_>, desired: &Desired) -> Result<bool, Error> {
        let failed = |e: io::Error| Error::new("cannot read eBPF programs and maps", e);
        let (tunnel, uplink) = (self.tunnel(path)?, self.uplink(path)?);
        let containers = path.containers(desired);
        let names: Vec<&str> = containers.iter().map(|c| c.link).collect();
        let links = self.links(path.ns, &names)?;
        let Some(fast_path) = self.fast_paths.get(path.sockets) else {
            return Ok(false);
        };
        let mut expected = Vec::new();
        let mut inside = vec![tunnel.inside, tunnel.vxlan];
        for (container, link) in containers.iter().zip(links) {
            let port = link.map(|link| link.index);
            inside.extend(port);
            expected.push((container.mac, Some(container.place(path.host, port))));
        }
        let on_others = path.peers(desired).into_iter();
        let own: BTreeSet<Mac> = containers.iter().map(|own| own.mac).collect();
        let on_others = on_others.filter(|mac| !own.contains(mac));
        expected.extend(on_others.map(|mac| (mac, path.peer(desired, mac))));

        let ingress = |link| (link, Direction::Ingress, Slot::Usual);
        let inside = inside.into_iter().map(ingress).collect();
        let mut outside = vec![ingress(tunnel.outside)];
        let slot = uplink_slot(path.sockets);
        outside.extend(
            uplink
                .iter()
                .flat_map(|link| DIRECTIONS.map(|d| (*link, d, slot))),
        );
        let mut attached = true;
        for (ns, hooks) in [(path.ns, inside), (path.sockets, outside)] {
            let have_programs = || {
                hooks.into_iter().all(|(link, direction, slot)| {
                    LinkProgram::on(link, direction, slot).is_ok_and(|found| found.is_some())
                })
            };
            attached &= within(self.namespaces.get(ns)?.fd(), have_programs).map_err(failed)?;
        }
        if !attached || !fast_path.has_network(tunnel).map_err(failed)? {
            return Ok(false);
        }
        for (mac, place) in expected {
            if fast_path.place(path.vni, mac).map_err(failed)? != place {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes what a previous run left in the BPF maps and nobody has declared. Returns how many entries there were.
    pub fn remove_undeclared_fast_paths(&mut self, desired: &Desired) -> usize {
        let mut all = BTreeSet::from([Ns::Host]);
        for ns in desired.namespaces() {
            all.extend(desired.in_ns(&ns).filter_map(|(_, row)| match row {
                Row::Link(Link {
                    kind: LinkKind::Vxlan { socket_ns, .. },
                    ..
                }) => Some(socket_ns.clone()),
                _ => None,
            }));
        }
        let removed = all.iter().map(|sockets| {
            let removed = self.remove_undeclared_in(sockets, desired);
            removed.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot remove fast paths of a previous run");
                0
            })
        });
        removed.sum()
    }

    fn remove_undeclared_in(&mut self, sockets: &Ns, desired: &Desired) -> Result<usize, Error> {
        // If none is declared, programs of a previous run may still be attached.
        if !self.fast_paths.contains_key(sockets) && self.programs_in(sockets)?.is_empty() {
            return Ok(0);
        }
        self.load_fast_path(sockets)?;
        let (mut networks, mut places) = (BTreeSet::new(), BTreeSet::new());
        for ns in desired.namespaces() {
            for path in Path::all_in(desired, &ns).filter(|path| path.sockets == sockets) {
                networks.insert(path.vni);
                let own = path.containers(desired).into_iter().map(|own| own.mac);
                let all = own.chain(path.peers(desired));
                places.extend(all.map(|mac| (path.vni, mac)));
            }
        }
        let Some(fast_path) = self.fast_paths.get(sockets) else {
            return Ok(0);
        };
        let removed = fast_path.retain(&networks, &places);
        let removed = removed.map_err(|e| Error::new("eBPF maps", e))?;
        if networks.is_empty() {
            self.detach_fast_path(sockets)?;
        }
        Ok(removed)
    }
}
