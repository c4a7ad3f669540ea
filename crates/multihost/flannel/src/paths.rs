//! Has `path_probe` check the tunnels: the path MTU to each host, and the NIC offloads that VXLAN packets use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use engine_types::{Error, Result};
use netstate::ethtool::Offload;
use netstate::{Ns, Row};
use path_probe::{Ingress, InnerPath, PathChange, Tunnels, follow_offloads, follow_path_mtus};
use tokio::sync::watch;
use tracing::warn;

use crate::config::Backend;
use crate::rows::{Site, vxlan};
use crate::state::AgentState;

pub async fn follow(state: &AgentState, mut sites: watch::Receiver<Arc<Site>>) -> ! {
    loop {
        let site = sites.borrow_and_update().clone();
        let mtus = async |v6| {
            if let Some(own) = site.local.underlay.address(v6)
                && let Err(error) = follow_path_mtus(&state.kernel, state, own).await
            {
                warn!(%error, "cannot probe the path MTU to other hosts: large packets may be lost");
            }
        };
        let checks = async {
            tokio::join!(
                mtus(false),
                mtus(true),
                follow_offloads(&state.kernel, state)
            );
            std::future::pending().await
        };
        tokio::select! {
            never = checks => return never,
            Ok(()) = sites.changed() => {}
        }
    }
}

#[async_trait]
impl Tunnels for AgentState {
    fn nodes(&self, own: IpAddr) -> BTreeMap<IpAddr, u32> {
        let facts = self.facts.borrow();
        let mtu = facts.own.as_ref().map_or(0, |(site, _)| site.outer_mtu());
        let ends = facts.peers.values().flat_map(|peer| &peer.ends);
        let ends = ends.filter(|end| end.is_ipv4() == own.is_ipv4());
        ends.map(|end| (*end, mtu)).collect()
    }

    fn namespaces_to(&self, _: IpAddr) -> BTreeSet<Ns> {
        BTreeSet::new()
    }

    fn encrypted_path(&self, _: IpAddr, _: u32) -> Option<InnerPath> {
        None
    }

    fn report_path(&self, change: &PathChange) {
        self.facts.send_modify(|facts| {
            match change.mtu < change.full {
                true => facts.path_mtus.insert(change.node, change.mtu),
                false => facts.path_mtus.remove(&change.node),
            };
        });
    }

    fn ingress(&self) -> Option<Ingress> {
        let (ns, link) = self.devices().into_iter().next()?;
        let facts = self.facts.borrow();
        let (site, subnets) = facts.own.as_ref()?;
        let own = subnets.iter().next()?.addr();
        let others = facts.peers.values().filter_map(|peer| peer.device);
        Some(Ingress {
            tunnel: Some((ns.clone(), link.clone())),
            ns,
            link,
            own: (own, site.mac(site.attributes.public(own.is_ipv6())?)),
            others: others
                .filter(|(ip, _)| ip.is_ipv4() == own.is_ipv4())
                .collect(),
        })
    }

    fn devices(&self) -> Vec<(Ns, String)> {
        let facts = self.facts.borrow();
        if let Some((site, subnets)) = &facts.own
            && let Backend::Vxlan(options) = &site.config.backend
        {
            let names = subnets
                .iter()
                .map(|subnet| vxlan::device(options, subnet.addr().is_ipv6()));
            return names.map(|name| (Ns::Host, name)).collect();
        }
        Vec::new()
    }

    fn disabled_offload(&self) -> Option<Offload> {
        self.facts.borrow().disabled_offload
    }

    async fn disable_offload(&self, offload: Option<Offload>) -> Result<()> {
        let row = |(ns, link): (Ns, String)| {
            let key = format!("ethtool/{link}/{}", offload?.name());
            Some(Row::Sysctl {
                ns,
                key,
                value: "off".into(),
            })
        };
        let rows = self.devices().into_iter().filter_map(row).collect();
        self.kernel
            .set("offloads", rows)
            .await
            .map_err(Error::system)?;
        self.facts
            .send_modify(|facts| facts.disabled_offload = offload);
        Ok(())
    }

    /// The log and the status have it.
    fn report_offload(&self, _: IpAddr, _: Offload) {}
}
