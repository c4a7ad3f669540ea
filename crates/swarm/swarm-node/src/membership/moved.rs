//! Notices that this node has another address than it advertises, and enters the swarm with the new one: after another DHCP lease, on
//! another network, in a virtual machine that was moved. Containers keep running.
//!
//! A node keeps advertising an address that the user has chosen, such as `--advertise-addr 10.0.0.1`.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{ADDRESS_CHECK, address_change, has_address};
use swarm::ca::{Identity, UnlockKey};
use tracing::{error, info};

use super::state_file::{self, StateFile};
use crate::addresses::{self, Interface};
use crate::node::{LocalNode, Member};

/// The longest wait for an address change. The node may have joined another swarm meanwhile, with another address.
const MEMBER_CHECK: Duration = Duration::from_secs(5);

/// Runs as long as the node exists.
pub async fn follow_address(node: Weak<LocalNode>) {
    // The interface that has had the advertised address.
    let (mut interface, mut found_for) = (None, None);
    // The identity of a member that could not enter the swarm again yet.
    let mut moving: Option<Identity> = None;
    loop {
        tokio::time::sleep(ADDRESS_CHECK).await;
        let Some(node) = node.upgrade() else { return };
        if let Some(identity) = &moving {
            let unlock_key = identity.unlock_key();
            if node.resume_moved(unlock_key.as_ref()).await.is_ok() {
                moving = None;
            }
            continue;
        }
        let Some(member) = node.member().filter(|m| m.addresses.dynamic) else {
            continue;
        };
        let own = member.addresses.advertise.ip();
        if found_for == Some(own) && has_address(own) {
            drop((member, node));
            let _ = tokio::time::timeout(MEMBER_CHECK, address_change(own)).await;
            continue;
        }
        let Ok(present) = addresses::interfaces() else {
            continue;
        };
        if let Some(found) = present.iter().find(|i| i.ip == own) {
            (interface, found_for) = (Some(found.name.clone()), Some(own));
            continue;
        }
        let status = member.agent.status().borrow().clone();
        let mut managers = status.managers.iter().map(|manager| &manager.addr);
        let advertised = member.addresses.advertise.to_string();
        let manager = managers.find(|addr| **addr != advertised);
        let Some(new) = successor(own, interface.as_deref(), &present, manager) else {
            continue;
        };
        info!(old = %own, %new, "this node's address has changed");
        if let Err(error) = node.move_member(&member, new).await {
            error!(%error, "cannot enter the swarm with this node's new address yet");
            moving = Some(member.identity.clone());
        }
    }
}

/// Chooses the address that took the place of `old`: one on the same interface, else the one from which a manager is reached, else the
/// only one.
fn successor(
    old: IpAddr,
    interface: Option<&str>,
    present: &[Interface],
    manager: Option<&String>,
) -> Option<IpAddr> {
    let is_usable = |ip: &IpAddr| ip.is_ipv4() == old.is_ipv4() && !addresses::is_link_local(*ip);
    let same = present
        .iter()
        .find(|i| Some(i.name.as_str()) == interface && is_usable(&i.ip));
    let by_route = || addresses::source_address(manager?).ok();
    let found = same.map(|i| i.ip).or_else(by_route);
    let found = found.or_else(|| addresses::only_address(present).ok());
    found.filter(|ip| is_usable(ip) && !ip.is_loopback())
}

impl LocalNode {
    async fn move_member(self: &Arc<Self>, member: &Arc<Member>, new: IpAddr) -> Result<()> {
        let _transition = self.transition.lock().await;
        if !self.member().is_some_and(|now| Arc::ptr_eq(&now, member)) {
            return Ok(());
        }
        let stored = state_file::load(&self.config.dir)?;
        let stored = stored.ok_or_else(|| Error::system("the node's addresses are not stored"))?;
        let port = member.addresses.advertise.port();
        let moved = StateFile {
            advertise_addr: SocketAddr::new(new, port).to_string(),
            data_path_addr: new.to_string(),
            local_addr: new.to_string(),
            ..stored
        };
        state_file::save(&self.config.dir, &moved)?;
        self.stop_member(member).await;
        // The others keep what they know of this node's containers for a moment, until it is back.
        if let Some(gossip) = member.context.gossip.lock().await.take() {
            gossip.leave().await;
        }
        self.set_inactive(String::new());
        self.resume(false, member.identity.unlock_key().as_ref())
            .await
    }

    /// Tries again to enter the swarm, unless somebody else has made the node join or leave one meanwhile.
    async fn resume_moved(self: &Arc<Self>, unlock_key: Option<&UnlockKey>) -> Result<()> {
        let _transition = self.transition.lock().await;
        match self.member().is_none() && self.has_stored_membership() {
            true => self.resume(false, unlock_key).await,
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_on_the_same_interface_is_preferred() {
        let present = |rows: &[(&str, &str)]| -> Vec<Interface> {
            let row = |(name, ip): &(&str, &str)| Interface {
                name: (*name).into(),
                ip: ip.parse().unwrap(),
            };
            rows.iter().map(row).collect()
        };
        let old = "10.1.0.1".parse().unwrap();
        let find = |interface, rows: &[(&str, &str)]| {
            let found = successor(old, interface, &present(rows), None);
            found.map(|ip| ip.to_string())
        };
        let two = [
            ("lo", "127.0.0.1"),
            ("eth1", "10.2.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "169.254.0.9"),
            ("eth0", "10.1.0.7"),
        ];
        assert_eq!(find(Some("eth0"), &two).as_deref(), Some("10.1.0.7"));
        assert_eq!(find(Some("wlan0"), &two), None);
        assert_eq!(find(Some("wlan0"), &two[..2]).as_deref(), Some("10.2.0.1"));
        assert_eq!(find(Some("eth0"), &two[..1]), None);
    }
}
