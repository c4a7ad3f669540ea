//! Creates and removes links, with as few requests per namespace as possible.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, RawFd};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;

use super::batch::Batch;
use crate::desired::Change;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::namespaces::Namespace;
use crate::netlink::Protocol;
use crate::netlink::wire::Msg;
use crate::row::key::{Item, Key};
use crate::row::{BridgePort, Link, LinkKind, MacvlanMode, Ns, Row};
use crate::rtnetlink::link::{self, ObservedLink};
use crate::tun;

/// The name of a link between its creation and its renaming.
pub(super) const TEMPORARY_NAME: &str = "on-its-way";

pub(super) fn refused(verb: &str, link: &Link, errno: Errno) -> Error {
    Error::refused(verb, &Row::Link(link.clone()), &errno.into())
}

/// A link, the name of one of its ends, and the bridge port options of that end.
type End<'a> = (&'a Link, &'a str, Option<BridgePort>);

/// The namespace in which the request to create a link is sent.
pub(super) fn request_ns(link: &Link) -> &Ns {
    match (&link.kind, link.parent()) {
        (LinkKind::Vxlan { socket_ns, .. }, _) => socket_ns,
        (_, Some((ns, _))) => ns,
        _ => &link.ns,
    }
}

/// Links with a lower rank are created first, because others may have them as bridge or parent.
fn rank(link: &Link) -> usize {
    match link.kind {
        LinkKind::Bridge | LinkKind::Tun | LinkKind::Xfrm { .. } => 0,
        LinkKind::Veth { .. }
        | LinkKind::Vxlan { .. }
        | LinkKind::VethUnmanagedPeer { .. }
        | LinkKind::Ipip { .. }
        | LinkKind::WireGuard => 1,
        LinkKind::Vlan { .. } => 2,
        LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. } => 3,
        LinkKind::MovedFromHost { .. } => 4,
    }
}

/// Sends deletions from another thread, and returns as soon as the links are gone. The kernel answers only about 20 ms later,
/// when it has also freed their memory. Returns false if the links may still be there.
fn delete_early(namespace: &mut Namespace, messages: &[Msg], indices: &[u32]) -> bool {
    let Ok(mut socket) = namespace.socket(Protocol::Route) else {
        return false;
    };
    let messages = messages.to_vec();
    let Ok(sender) = thread::Builder::new().spawn(move || socket.batch(messages)) else {
        return false;
    };
    let mut is_gone = |index: &u32| {
        let answer = namespace.rtnetlink.request(link::get_by_index(*index));
        answer.is_err_and(|nack| nack.errno == Errno::NODEV)
    };
    while !sender.is_finished() {
        if indices.iter().all(&mut is_gone) {
            return true;
        }
        thread::sleep(Duration::from_micros(200));
    }
    indices.iter().all(is_gone)
}

impl Batch<'_> {
    pub(super) fn remove_links(&mut self, removed: &[Change]) -> Result<(), Error> {
        let mut by_ns: BTreeMap<&Ns, (Vec<&Change>, Vec<&Link>)> = BTreeMap::new();
        for change in removed {
            if let Some(Row::Link(link)) = &change.old {
                self.note_if_replaced(&link.ns, &link.name);
                if let LinkKind::Veth { peer } = &link.kind {
                    self.note_if_replaced(&peer.ns, &peer.name);
                }
                if let LinkKind::MovedFromHost { from } = &link.kind {
                    match self.move_back_to_host(link, from) {
                        Ok(()) => self.outcome.done.push(change.clone()),
                        Err(error) => self.note(error)?,
                    }
                    continue;
                }
                let (changes, links) = by_ns.entry(&link.ns).or_default();
                changes.push(change);
                links.push(link);
            }
        }
        for (ns, (changes, links)) in by_ns {
            match self.delete_links(ns, &links) {
                Ok(()) => self.outcome.done.extend(changes.into_iter().cloned()),
                Err(error) => self.note(error)?,
            }
        }
        Ok(())
    }

    /// Notes that another link takes the name of a removed one. The routes and sysctls that both
    /// have are not among the changes, but go with the old link.
    fn note_if_replaced(&mut self, ns: &Ns, name: &str) {
        let key = Key {
            ns: ns.clone(),
            item: Item::Link(name.to_owned()),
        };
        if self.desired.get(&key).is_some() || self.desired.link_of_peer(ns, name).is_some() {
            self.outcome.links_recreated_in.insert(ns.clone());
        }
    }

    /// Deletes those of the links that exist and are ours.
    ///
    /// Each deletion takes about 20 ms, in which the kernel waits for its other CPUs. So several links are put into a group
    /// and deleted in one request.
    pub(super) fn delete_links(&mut self, ns: &Ns, links: &[&Link]) -> Result<(), Error> {
        self.bridges.clear();
        if let Ns::Named(name) = ns
            && !self.kernel.namespaces.exists(name)
        {
            return Ok(());
        }
        let names: Vec<&str> = links.iter().map(|link| link.name.as_str()).collect();
        let found = self.kernel.links(ns, &names)?.into_iter().flatten();
        let owns_all = matches!(ns, Ns::Named(_)) && !self.desired.is_self_managed(ns);
        let ours = |found: &ObservedLink| owns_all || found.is_ours(&self.kernel.mark);
        let indices: Vec<u32> = found.filter(ours).map(|found| found.index).collect();
        let mut messages = Vec::new();
        match indices.as_slice() {
            [] => return Ok(()),
            [one] => messages.push(link::delete(*one)),
            several => {
                messages.extend(several.iter().map(|i| link::add_to_deletion_group(*i)));
                messages.push(link::delete_group());
            }
        }
        let namespace = self.kernel.namespaces.get(ns)?;
        // Other kinds hold sockets or addresses of a card, which their successors need.
        let is_veth = |link: &&Link| link.kind.name() == "veth";
        if links.iter().all(is_veth) && delete_early(namespace, &messages, &indices) {
            return Ok(());
        }
        for answer in namespace.rtnetlink.batch(messages) {
            match answer {
                Err(nack) if nack.errno != Errno::NODEV => {
                    let row = links.first().map(|link| Row::Link((*link).clone()));
                    let row = row.unwrap_or_else(|| Row::Netns(ns.clone()));
                    return Err(Error::refused("remove", &row, &nack));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn create_links(&mut self, wanted: &[Change]) -> Result<(), Error> {
        let mut ranks: [Vec<(&Change, &Link)>; 5] = Default::default();
        for change in wanted {
            if let Some(Row::Link(link)) = &change.new {
                ranks[rank(link)].push((change, link));
            }
        }
        let [created @ .., moved] = ranks;
        for links in created {
            self.create_rank(&links)?;
        }
        for (change, link) in moved {
            match self.move_from_host(link) {
                Ok(moved) if moved || change.old.is_some() => {
                    self.outcome.done.push(change.clone());
                }
                Ok(_) => {}
                Err(error) => self.note(error)?,
            }
        }
        Ok(())
    }

    /// Creates links of the same rank. Links that exist already are changed.
    fn create_rank(&mut self, links: &[(&Change, &Link)]) -> Result<(), Error> {
        let mut by_ns: BTreeMap<&Ns, Vec<(&Change, &Link)>> = BTreeMap::new();
        let mut existing = Vec::new();
        for (change, link) in links {
            match change.old {
                Some(_) => existing.push((*change, *link)),
                None => by_ns
                    .entry(request_ns(link))
                    .or_default()
                    .push((change, link)),
            }
        }
        for (ns, links) in by_ns {
            let mut messages = Vec::new();
            let mut requested = Vec::new();
            let mut created = Vec::new();
            for (change, link) in links {
                if let Some(result) = self.create_in_steps(link) {
                    match result {
                        Ok(()) => {
                            self.outcome.done.push(change.clone());
                            created.push(link);
                        }
                        Err(Errno::BUSY | Errno::INVAL | Errno::EXIST) => {
                            existing.push((change, link))
                        }
                        Err(errno) => self.note(refused("create", link, errno))?,
                    }
                    continue;
                }
                match self.create_message(link) {
                    Ok(message) => {
                        messages.push(message);
                        requested.push((change, link));
                    }
                    Err(error) => self.note(error)?,
                }
            }
            let answers = self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages);
            let mut first_error = None;
            for (answer, (change, link)) in answers.into_iter().zip(requested) {
                match answer {
                    Ok(_) => {
                        self.outcome.done.push(change.clone());
                        created.push(link);
                    }
                    Err(nack) if nack.errno == Errno::EXIST => existing.push((change, link)),
                    Err(nack) => {
                        let error = Error::refused("create", &Row::Link(link.clone()), &nack);
                        first_error = first_error.or(Some(error));
                    }
                }
            }
            if let Some(error) = first_error {
                self.note(error)?;
            }
            self.configure(&created)?;
        }
        for (change, link) in existing {
            match self.adapt_link(link, change.old.as_ref()) {
                Ok(recreated) if recreated || change.old.is_some() => {
                    self.outcome.done.push(change.clone());
                }
                Ok(_) => {}
                Err(error) => self.note(error)?,
            }
        }
        Ok(())
    }

    /// Creates a link of a kind that needs more than one request; `None` for other kinds.
    pub(super) fn create_in_steps(&mut self, link: &Link) -> Option<Result<(), Errno>> {
        match &link.kind {
            LinkKind::Tun => Some(self.create_tun(link)),
            LinkKind::Xfrm { outside } => Some(self.create_xfrm(link, outside)),
            _ => None,
        }
    }

    /// Creates an XFRM interface. It belongs to the namespace where it is created, also after it has been moved.
    fn create_xfrm(&mut self, link: &Link, outside: &Ns) -> Result<(), Errno> {
        let unknown = |_| Errno::IO;
        let created = Link {
            ns: outside.clone(),
            name: TEMPORARY_NAME.into(),
            ..link.clone()
        };
        self.delete_links(outside, &[&created]).map_err(unknown)?;
        let mark = self.kernel.mark.clone();
        let target = self.netns_fd(&link.ns).map_err(unknown)?;
        let request = |kernel: &mut Kernel, message| {
            let namespace = kernel.namespaces.get(outside).map_err(unknown)?;
            let answer = namespace.rtnetlink.request(message);
            answer.map(drop).map_err(|nack| nack.errno)
        };
        let refs = link::Refs::default();
        request(self.kernel, link::create(&created, refs, &mark))?;
        let found = self.kernel.link(outside, TEMPORARY_NAME).map_err(unknown)?;
        let index = found.ok_or(Errno::NODEV)?.index;
        let moving = link::move_to_netns(index, target, &link.name, &mark);
        request(self.kernel, moving)
    }

    /// Creates a TUN device, which netlink cannot do.
    fn create_tun(&mut self, link: &Link) -> Result<(), Errno> {
        let unknown = |_| Errno::IO;
        let namespace = self.kernel.namespaces.get(&link.ns).map_err(unknown)?;
        let device = tun::create(namespace.fd(), &link.name)?;
        let found = self.kernel.link(&link.ns, &link.name).map_err(unknown)?;
        let index = found.ok_or(Errno::NODEV)?.index;
        let [mark, _] = link::configure(index, &self.kernel.mark, None);
        let change = link::change(index, link.mac, link.mtu, None);
        let namespace = self.kernel.namespaces.get(&link.ns).map_err(unknown)?;
        for answer in namespace.rtnetlink.batch(vec![mark, change]) {
            answer.map_err(|nack| nack.errno)?;
        }
        // Only now, so that a device without our mark does not outlive us.
        tun::keep(&device)
    }

    pub(super) fn create_message(&mut self, link: &Link) -> Result<Msg, Error> {
        let master = match self.master_index(link)? {
            0 => None,
            index => Some(index),
        };
        let peer = match &link.kind {
            LinkKind::Veth { peer } => Some(self.netns_fd(&peer.ns)?),
            LinkKind::VethUnmanagedPeer { .. } => Some(self.netns_fd(&Ns::Host)?),
            _ => None,
        };
        let target = match request_ns(link) == &link.ns {
            true => None,
            false => Some(self.netns_fd(&link.ns)?),
        };
        let parent = match link.parent() {
            Some((ns, name)) => Some(self.parent_index(link, ns, name)?),
            None => None,
        };
        let refs = link::Refs {
            master,
            parent,
            peer,
            target,
        };
        Ok(link::create(link, refs, &self.kernel.mark))
    }

    fn parent_index(&mut self, link: &Link, ns: &Ns, name: &str) -> Result<u32, Error> {
        match self.kernel.link(ns, name)? {
            Some(parent) => Ok(parent.index),
            None => Err(Error::new(
                format!("cannot create {}", Row::Link(link.clone())),
                format!("there is no link {name}"),
            )),
        }
    }

    pub(super) fn netns_fd(&mut self, ns: &Ns) -> Result<RawFd, Error> {
        Ok(self.kernel.namespaces.get(ns)?.fd().as_raw_fd())
    }

    /// The index of the link's bridge, or 0 if it should not be a bridge port.
    pub(super) fn master_index(&mut self, link: &Link) -> Result<u32, Error> {
        let Some(master) = &link.master else {
            return Ok(0);
        };
        let name = (link.ns.clone(), master.clone());
        if let Some(index) = self.bridges.get(&name) {
            return Ok(*index);
        }
        match self.kernel.link(&link.ns, master)? {
            Some(bridge) => {
                self.bridges.insert(name, bridge.index);
                Ok(bridge.index)
            }
            None => Err(Error::new(
                format!("cannot use {}", Row::Link(link.clone())),
                format!("there is no bridge {master}"),
            )),
        }
    }

    /// Completes new links and their peers: attaches their policy filters, marks them as ours, sets
    /// bridge port options, and sets them up.
    pub(super) fn configure(&mut self, links: &[&Link]) -> Result<(), Error> {
        self.filter_new_links(links)?;
        let mut by_ns: BTreeMap<&Ns, Vec<End>> = BTreeMap::new();
        for link in links {
            let port = link.master.as_ref().map(|_| link.port);
            // Set up the peer first. The pair gets its carrier with the second end, which then is the bridge port, so that
            // the bridge can use it at once.
            if let LinkKind::Veth { peer } = &link.kind {
                let ends = by_ns.entry(&peer.ns).or_default();
                ends.push((link, &peer.name, None));
            }
            let ends = by_ns.entry(&link.ns).or_default();
            ends.push((link, &link.name, port));
        }
        for (ns, ends) in by_ns {
            let names: Vec<&str> = ends.iter().map(|(_, name, _)| *name).collect();
            let found = self.kernel.links(ns, &names)?;
            let mut messages = Vec::new();
            let mut requested = Vec::new();
            for (found, (link, _, port)) in found.into_iter().zip(ends) {
                match found {
                    Some(found) => {
                        let mac = match link.kind {
                            // Setting the bridge's own MAC pins it. Otherwise it would change with the ports.
                            LinkKind::Bridge => found.mac,
                            // On creation, the kernel ignores the requested MAC and uses the parent's.
                            LinkKind::Macvlan {
                                mode: MacvlanMode::Passthru,
                                ..
                            } => link.mac,
                            _ => None,
                        };
                        if mac.is_some() {
                            messages.push(link::change(found.index, mac, None, None));
                            requested.push(link);
                        }
                        // Only a change pins a bridge's MTU. Otherwise it returns to 1500 when the last port goes.
                        if link.kind == LinkKind::Bridge
                            && let Some(mtu) = link.mtu.filter(|mtu| *mtu != 1500)
                        {
                            let other = if mtu < 1500 { mtu + 1 } else { mtu - 1 };
                            for mtu in [other, mtu] {
                                messages.push(link::change(found.index, None, Some(mtu), None));
                                requested.push(link);
                            }
                        }
                        messages.extend(link::configure(found.index, &self.kernel.mark, port));
                        requested.extend([link, link]);
                    }
                    None => self.note(refused("configure", link, Errno::NODEV))?,
                }
            }
            let answers = self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages);
            for (answer, link) in answers.into_iter().zip(requested) {
                if let Err(nack) = answer {
                    let row = Row::Link(link.clone());
                    self.note(Error::refused("configure", &row, &nack))?;
                }
            }
        }
        Ok(())
    }
}
