//! Adapts links that exist already to their rows: adopts, changes or recreates them.

use rustix::io::Errno;

use super::batch::Batch;
use super::links::{TEMPORARY_NAME, refused, request_ns};
use crate::error::Error;
use crate::netlink::Nack;
use crate::netlink::wire::Msg;
use crate::row::{Link, LinkKind, Ns, Row};
use crate::rtnetlink::link;
use crate::rtnetlink::link_match::{self, LinkMatch};

impl Batch<'_> {
    /// Makes an existing link match its row. `old` is the former row, if there was one. Returns whether the link was created
    /// again.
    pub(super) fn adapt_link(&mut self, link: &Link, old: Option<&Row>) -> Result<bool, Error> {
        let Some(found) = self.kernel.link(&link.ns, &link.name)? else {
            self.delete_peer(link)?;
            self.delete_leftover_vxlan(link)?;
            return self.recreate(link);
        };
        let master = self.master_index(link)?;
        let own_netns = matches!(link.ns, Ns::Named(_)) && !self.desired.is_self_managed(&link.ns);
        let leaves_peer = self.desired.has_self_managed_peer(link);
        // A repair describes every veth as managed. Nobody would take the peer of a new pair.
        let is_handed_over = matches!(link.kind, LinkKind::VethUnmanagedPeer { .. });
        let kind_changed = !is_handed_over
            && !leaves_peer
            && matches!(old, Some(Row::Link(old)) if old.kind != link.kind);
        match link_match::compare(link, &found, master, &self.kernel.mark, own_netns) {
            LinkMatch::Foreign => Err(refused("create", link, Errno::EXIST)),
            LinkMatch::UseAsIs if found.up => Ok(false),
            LinkMatch::UseAsIs => self
                .change_link(link, &link.ns, vec![link::up(found.index)])
                .map(|()| false),
            LinkMatch::Recreate => self.replace(link),
            _ if kind_changed => self.replace(link),
            result => {
                if let LinkKind::Veth { peer } = &link.kind {
                    let end = self.kernel.link(&peer.ns, &peer.name)?;
                    let end =
                        end.filter(|end| end.other == found.index && found.other == end.index);
                    let peer_match = end.as_ref().map(|end| {
                        let result = link_match::compare_peer(peer.mac, link.mtu, end);
                        (result, end.index)
                    });
                    match peer_match {
                        Some((LinkMatch::Equal, _)) => {}
                        // The MTU of both ends follows that of the network.
                        Some((_, index))
                            if leaves_peer && link.mtu.is_some_and(|mtu| mtu != found.mtu) =>
                        {
                            let change = link::change(index, None, link.mtu, None);
                            self.change_link(link, &peer.ns, vec![change])?;
                        }
                        _ if leaves_peer => {}
                        Some((LinkMatch::Change, index)) => {
                            let change = link::change(index, peer.mac, link.mtu, None);
                            let [options, up] = link::configure(index, &self.kernel.mark, None);
                            self.change_link(link, &peer.ns, vec![change, options, up])?;
                        }
                        _ => return self.replace(link),
                    }
                }
                if result == LinkMatch::Equal {
                    return Ok(false);
                }
                let port = link.master.as_ref().map(|_| link.port);
                let new_master = (found.master != master).then_some(master);
                let change = link::change(found.index, link.mac, link.mtu, new_master);
                let [options, up] = link::configure(found.index, &self.kernel.mark, port);
                self.change_link(link, &link.ns, vec![change, options, up])
                    .map(|()| false)
            }
        }
    }

    /// Sends requests that change a link.
    pub(super) fn change_link(
        &mut self,
        link: &Link,
        ns: &Ns,
        messages: Vec<Msg>,
    ) -> Result<(), Error> {
        for answer in self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages) {
            answer.map_err(|nack| Error::refused("change", &Row::Link(link.clone()), &nack))?;
        }
        Ok(())
    }

    fn replace(&mut self, link: &Link) -> Result<bool, Error> {
        self.delete_links(&link.ns, &[link])?;
        self.delete_peer(link)?;
        self.recreate(link)
    }

    fn recreate(&mut self, link: &Link) -> Result<bool, Error> {
        let elsewhere = request_ns(link) != &link.ns;
        match self.request_creation(link)? {
            // Older kernels also refuse a name that is taken in the namespace where the request is sent.
            Err(nack) if nack.errno == Errno::EXIST && elsewhere => self.create_and_rename(link)?,
            answer => {
                answer.map_err(|nack| Error::refused("create", &Row::Link(link.clone()), &nack))?
            }
        }
        self.configure(&[link])?;
        self.outcome.links_recreated_in.insert(link.ns.clone());
        if let LinkKind::Veth { peer } = &link.kind {
            self.outcome.links_recreated_in.insert(peer.ns.clone());
        }
        Ok(true)
    }

    fn request_creation(&mut self, link: &Link) -> Result<Result<(), Nack>, Error> {
        if let Some(result) = self.create_in_steps(link) {
            return Ok(result.map_err(Nack::from));
        }
        let message = self.create_message(link)?;
        let namespace = self.kernel.namespaces.get(request_ns(link))?;
        Ok(namespace.rtnetlink.request(message).map(drop))
    }

    /// Creates a link under a temporary name, and renames it once it is in its own namespace.
    fn create_and_rename(&mut self, link: &Link) -> Result<(), Error> {
        let temporary = Link {
            name: TEMPORARY_NAME.into(),
            ..link.clone()
        };
        self.delete_links(&link.ns, &[&temporary])?;
        let refused = |nack: &Nack| Error::refused("create", &Row::Link(link.clone()), nack);
        self.request_creation(&temporary)?
            .map_err(|nack| refused(&nack))?;
        let index = match self.kernel.link(&link.ns, TEMPORARY_NAME)? {
            Some(found) => found.index,
            None => return Err(refused(&Errno::NODEV.into())),
        };
        let namespace = self.kernel.namespaces.get(&link.ns)?;
        if let Err(nack) = namespace.rtnetlink.request(link::rename(index, &link.name)) {
            self.delete_links(&link.ns, &[&temporary])?;
            return Err(refused(&nack));
        }
        Ok(())
    }

    /// Deletes the link that has the name of the veth peer, if it is ours.
    fn delete_peer(&mut self, link: &Link) -> Result<(), Error> {
        let LinkKind::Veth { peer } = &link.kind else {
            return Ok(());
        };
        let end = Link {
            ns: peer.ns.clone(),
            name: peer.name.clone(),
            ..link.clone()
        };
        self.delete_links(&peer.ns, &[&end])
    }

    /// Deletes a VXLAN device with the same VNI and port that a previous run left in a namespace nobody has declared. The
    /// kernel refuses to create a second one.
    fn delete_leftover_vxlan(&mut self, link: &Link) -> Result<(), Error> {
        let LinkKind::Vxlan { vni, port, .. } = link.kind else {
            return Ok(());
        };
        let namespaces = &mut self.kernel.namespaces;
        for name in namespaces.names() {
            let ns = Ns::Named(name);
            if self.desired.has_netns(&ns) {
                continue;
            }
            let Ok(namespace) = namespaces.get(&ns) else {
                continue;
            };
            let links = namespace.rtnetlink.dump(link::dump()).unwrap_or_default();
            for found in links.iter().filter_map(|(_, body)| link::parse(body)) {
                if (found.vxlan.vni, found.vxlan.port) == (vni, port) && found.kind == "vxlan" {
                    tracing::info!(netns = %ns, link = found.name, vni, "deleted a VXLAN device left by a previous run");
                    let _ = namespace.rtnetlink.request(link::delete(found.index));
                }
            }
            namespaces.close(&ns);
        }
        Ok(())
    }
}
