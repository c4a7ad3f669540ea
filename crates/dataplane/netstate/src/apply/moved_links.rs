//! Moves links of other programs, such as network plugins, from the host into a namespace, and back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rustix::io::Errno;

use super::batch::Batch;
use super::links::refused;
use crate::error::Error;
use crate::row::{Link, LinkKind, Ns, Row};
use crate::rtnetlink::link::{self, ObservedLink};
use crate::rtnetlink::link_match::{self, LinkMatch};
use crate::rtnetlink::{address, entry};

impl Batch<'_> {
    /// Moves a link into its namespace unless it is there already. Returns whether it was moved.
    pub(super) fn move_from_host(&mut self, wanted: &Link) -> Result<bool, Error> {
        let LinkKind::MovedFromHost { from } = &wanted.kind else {
            return Ok(false);
        };
        if let Some(found) = self.kernel.link(&wanted.ns, &wanted.name)? {
            let own_netns = matches!(wanted.ns, Ns::Named(_));
            return match link_match::compare(wanted, &found, 0, &self.kernel.mark, own_netns) {
                LinkMatch::Equal => Ok(false),
                LinkMatch::Change => self.configure_moved(wanted, found.index).map(|()| false),
                _ => Err(refused("move", wanted, Errno::EXIST)),
            };
        }
        let Some(found) = self.kernel.link(&Ns::Host, from)? else {
            let why = format!("there is no link {from} on the host");
            return Err(cannot_move(wanted, why));
        };
        if let Some(usage) = self.host_usage(&found)? {
            return Err(cannot_move(wanted, format!("the host uses it: {usage}")));
        }
        let target = self.netns_fd(&wanted.ns)?;
        // The same request marks the link as ours, so that a restarted daemon recognises it whatever happens next.
        let mark = self.kernel.mark.clone();
        let message = link::move_to_netns(found.index, target, &wanted.name, &mark);
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        host.rtnetlink
            .request(message)
            .map_err(|nack| Error::refused("move", &Row::Link(wanted.clone()), &nack))?;
        let configured = match self.kernel.link(&wanted.ns, &wanted.name)? {
            Some(moved) => self.configure_moved(wanted, moved.index),
            None => Err(refused("configure", wanted, Errno::NODEV)),
        };
        if let Err(error) = configured {
            self.move_back_to_host(wanted, from)?;
            return Err(error);
        }
        self.outcome.links_recreated_in.insert(wanted.ns.clone());
        Ok(true)
    }

    fn configure_moved(&mut self, wanted: &Link, index: u32) -> Result<(), Error> {
        let change = link::change(index, wanted.mac, wanted.mtu, None);
        let [options, up] = link::configure(index, &self.kernel.mark, None);
        self.change_link(wanted, &wanted.ns, vec![change, options, up])
    }

    /// Says what the host uses a link for. `None` if it can be moved away.
    fn host_usage(&mut self, found: &ObservedLink) -> Result<Option<String>, Error> {
        if found.index == link::LOOPBACK {
            return Ok(Some("it is the loopback".into()));
        }
        if found.alias == self.kernel.mark {
            return Ok(Some("it belongs to another network".into()));
        }
        if found.master != 0 {
            return Ok(Some("it is a port of a bridge".into()));
        }
        let what = format!("cannot read the addresses of link {}", found.name);
        let names = BTreeMap::from([(found.index, found.name.clone())]);
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        let replies = host.rtnetlink.dump(address::dump());
        let replies = replies.map_err(|nack| Error::new(what, nack.errno))?;
        let entries = replies
            .iter()
            .filter_map(|(kind, body)| entry::parse(*kind, body, &Ns::Host, &names));
        let mut addresses = entries.filter_map(|entry| match entry.row {
            Row::Address { address, .. } if !is_link_local(address.addr()) => Some(address),
            _ => None,
        });
        Ok(addresses
            .next()
            .map(|address| format!("it has address {address}")))
    }

    /// Moves a link back to the host's namespace and gives it its former name. Deletes it if that name is taken now.
    pub(super) fn move_back_to_host(&mut self, link: &Link, from: &str) -> Result<(), Error> {
        if let Ns::Named(name) = &link.ns
            && !self.kernel.namespaces.exists(name)
        {
            return Ok(());
        }
        let found = self.kernel.link(&link.ns, &link.name)?;
        let Some(found) = found.filter(|found| found.alias == self.kernel.mark) else {
            return Ok(());
        };
        let host = self.netns_fd(&Ns::Host)?;
        let namespace = self.kernel.namespaces.get(&link.ns)?;
        let message = link::move_to_netns(found.index, host, from, "");
        let Err(nack) = namespace.rtnetlink.request(message) else {
            return Ok(());
        };
        tracing::warn!(link = from, error = %nack.errno, "cannot move link back to the host: deleting it");
        match namespace.rtnetlink.request(link::delete(found.index)) {
            Err(nack) if nack.errno != Errno::NODEV => {
                Err(Error::refused("remove", &Row::Link(link.clone()), &nack))
            }
            _ => Ok(()),
        }
    }
}

fn cannot_move(wanted: &Link, why: String) -> Error {
    Error::new(format!("cannot move {}", Row::Link(wanted.clone())), why)
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
