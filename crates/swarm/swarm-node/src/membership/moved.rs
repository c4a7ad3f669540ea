//! Notices that this node has lost its address, and enters the swarm with a new one: after another
//! DHCP lease, on another network, in a virtual machine that was moved. Containers keep running.
//!
//! A node keeps an address that the user has given, and stays on an interface that the user has
//! named. A node that chose for itself changes the interface only if a manager answers there.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{ADDRESS_CHECK, address_change, has_address};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::addresses::{self, Addresses, Chooser, Followed, Interface};
use crate::node::{LocalNode, Member};
use crate::state_file;

/// The longest wait for an address change. The node may have joined another swarm meanwhile, with another address.
const MEMBER_CHECK: Duration = Duration::from_secs(5);
/// How long a manager has to accept a connection from another interface.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs as long as the node exists.
pub async fn follow_address(node: Weak<LocalNode>) {
    // The member that has had all its addresses at the last check.
    let mut complete = Weak::new();
    let mut reported = None;
    loop {
        sleep(ADDRESS_CHECK).await;
        let Some(node) = node.upgrade() else { return };
        let Some(member) = node.member() else {
            continue;
        };
        let Some((old, interface)) = member.missing_address() else {
            if !complete.ptr_eq(&Arc::downgrade(&member)) {
                complete = Arc::downgrade(&member);
                node.use_addresses(&member, reported.take().is_some()).await;
            }
            let own = member.addresses.local;
            drop((member, node));
            let _ = timeout(MEMBER_CHECK, address_change(own)).await;
            continue;
        };
        complete = Weak::new();
        if let Some(new) = successor(&member).await {
            info!(%old, advertise = %new.advertise, data_path = %new.data_path, "this node's address has changed");
            reported = None;
            node.restart_member(&member, new).await;
        } else if reported.replace(old) != Some(old) {
            warn!(address = %old, interface, "this node has lost its address: waiting for it");
        }
    }
}

impl Member {
    /// Returns an address of this host that the node needs and that is gone, with its interface.
    pub fn missing_address(&self) -> Option<(IpAddr, Option<&str>)> {
        let Addresses {
            listen,
            advertise,
            data_path,
            local,
            ..
        } = self.addresses;
        let needed = [
            (data_path, self.followed.data_path.as_deref()),
            (advertise.ip(), self.followed.advertise.as_deref()),
            (listen.ip(), self.followed.listen.as_deref()),
        ];
        // Any other address may be a router's.
        needed
            .into_iter()
            .find(|(ip, name)| (name.is_some() || *ip == local) && !has_address(*ip))
    }
}

/// Notes which interface has the address of a node whose interface is not known by name.
pub fn note_interface(followed: &mut Followed, addresses: &Addresses, present: &[Interface]) {
    if addresses.dynamic
        && followed.chosen_by != Chooser::User
        && let Some(found) = present.iter().find(|i| i.ip == addresses.local)
    {
        followed.advertise = Some(found.name.clone());
        followed.data_path = Some(found.name.clone());
    }
}

/// Replaces each address that is gone by the one that its interface has now.
pub fn on_same_interfaces(old: Addresses, followed: &Followed, present: &[Interface]) -> Addresses {
    let follow = |ip: IpAddr, name: &Option<String>| {
        let same = present.iter().find(|i| i.ip == ip);
        let mut on_interface = present.iter().filter(|i| Some(&i.name) == name.as_ref());
        let found = same.or_else(|| on_interface.find(|i| can_replace(i.ip, ip)));
        found.map_or(ip, |i| i.ip)
    };
    let mut new = old;
    new.listen.set_ip(follow(old.listen.ip(), &followed.listen));
    new.advertise
        .set_ip(follow(old.advertise.ip(), &followed.advertise));
    new.data_path = follow(old.data_path, &followed.data_path);
    if old.local == old.data_path {
        new.local = new.data_path;
    } else if old.local == old.listen.ip() {
        new.local = new.listen.ip();
    }
    new
}

fn can_replace(new: IpAddr, old: IpAddr) -> bool {
    new.is_ipv4() == old.is_ipv4() && !addresses::is_link_local(new) && !new.is_loopback()
}

/// Chooses the addresses that take the place of the member's. Returns `None` if it has to wait.
async fn successor(member: &Member) -> Option<Addresses> {
    let old = member.addresses;
    let followed = &member.followed;
    let present = addresses::interfaces().ok()?;
    let mut new = on_same_interfaces(old, followed, &present);
    if new != old {
        return Some(new);
    }
    let is_free = followed.chosen_by == Chooser::Node;
    let lacks_interface = old.dynamic && followed.advertise.is_none();
    if !is_free && !lacks_interface {
        return None;
    }
    let mut managers = member.agent.status().borrow().managers.clone();
    managers.retain(|manager| manager.addr != old.advertise.to_string());
    // With the tunnel, a worker may reach its manager only at the address that it has joined at.
    let directory = member.agent.directory().borrow().clone();
    for manager in managers.clone() {
        let known = directory.members.get(&manager.node_id);
        let hosts = known.into_iter().flat_map(|known| &known.endpoints);
        for addr in crate::peer_exchange::managers_at(hosts, std::slice::from_ref(&manager)) {
            let node_id = manager.node_id.clone();
            managers.push(swarm_wire::pb::Peer { node_id, addr });
        }
    }
    let ip = if !managers.is_empty() {
        // A route is not enough: without a VPN, the default route takes the managers' addresses.
        let manager = &managers[rand::random_range(0..managers.len())];
        let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(&manager.addr)).await;
        let stream = connected.ok()?.ok()?;
        let source = stream.local_addr().ok()?.ip();
        // If the VPN has returned meanwhile, it has carried the repeated SYN with the former source.
        let peer = stream.peer_addr().ok()?.to_string();
        if addresses::source_address(&peer).ok()? != source {
            return None;
        }
        source
    } else if is_free {
        addresses::only_address(&present).ok()?
    } else {
        return None;
    };
    new.advertise.set_ip(ip);
    new.data_path = ip;
    new.local = ip;
    (new != old && can_replace(ip, old.local)).then_some(new)
}

impl LocalNode {
    /// Catches up on what a member could not do if it started without its addresses.
    async fn use_addresses(self: &Arc<Self>, member: &Arc<Member>, has_waited: bool) {
        if has_waited {
            info!("this node has its address again");
            let lacks_gossip = !member.addresses.listen.ip().is_unspecified()
                && member.context.gossip.lock().await.is_none();
            let lacks_interface = member.addresses.dynamic && member.followed.advertise.is_none();
            if lacks_gossip || lacks_interface {
                return self.restart_member(member, member.addresses).await;
            }
        }
        let _transition = self.transition.lock().await;
        if self.is_current(member) {
            self.anywhere.refresh().await;
        }
    }

    async fn restart_member(self: &Arc<Self>, member: &Arc<Member>, addresses: Addresses) {
        let transition = self.transition.lock().await;
        if !self.is_current(member) {
            return;
        }
        if let Err(error) = self.store_addresses(member, &addresses) {
            error!(%error, "cannot store this node's new address: trying again");
            drop(transition);
            return sleep(MEMBER_CHECK).await;
        }
        self.stop_member(member).await;
        // The others keep what they know of this node's containers for a moment, until it is back.
        // In the tunnel, gossip keeps its address.
        if !self.anywhere.is_on() {
            self.anywhere.leave_gossip().await;
        }
        self.set_inactive(String::new());
        let unlock_key = member.identity.unlock_key();
        if let Err(error) = self.resume(false, unlock_key.as_ref()).await {
            error!(%error, "cannot enter the swarm with this node's new address yet");
            self.keep_resuming(&error, unlock_key);
        }
    }

    fn store_addresses(&self, member: &Member, addresses: &Addresses) -> Result<()> {
        let stored = state_file::load(&self.config.dir)?;
        let stored = stored.ok_or_else(|| Error::system("the node's addresses are not stored"))?;
        let moved = stored.with_addresses(addresses, member.followed.clone());
        state_file::save(&self.config.dir, &moved)
    }

    fn is_current(&self, member: &Arc<Member>) -> bool {
        self.member().is_some_and(|now| Arc::ptr_eq(&now, member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_only_replaced_by_one_of_its_interface() {
        let present = [
            ("eth1", "10.2.0.1"),
            ("eth0", "fd00::1"),
            ("eth0", "169.254.0.9"),
            ("eth0", "10.1.0.7"),
        ];
        let present = present.map(|(name, ip)| Interface {
            name: name.into(),
            ip: ip.parse().unwrap(),
            is_card: true,
        });
        let old = Addresses {
            listen: "0.0.0.0:2377".parse().unwrap(),
            advertise: "192.0.2.1:2377".parse().unwrap(),
            data_path: "10.1.0.1".parse().unwrap(),
            local: "10.1.0.1".parse().unwrap(),
            dynamic: false,
        };
        for (name, expected) in [("eth0", "10.1.0.7"), ("vpn0", "10.1.0.1")] {
            let followed = Followed {
                data_path: Some(name.into()),
                ..Followed::default()
            };
            let ip = expected.parse().unwrap();
            let expected = Addresses {
                data_path: ip,
                local: ip,
                ..old
            };
            assert_eq!(on_same_interfaces(old, &followed, &present), expected);
        }
    }
}
