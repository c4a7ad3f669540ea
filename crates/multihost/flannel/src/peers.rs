//! The routes to the other hosts' subnets.

use std::collections::BTreeSet;
use std::sync::Arc;

use netstate::{OwnerRows, Route, Row};
use tracing::{info, warn};

use crate::config::Backend;
use crate::lease::{Found, Leases, PeerError, Subnets};
use crate::peer_probe::Target;
use crate::rows::Site;
use crate::state::{AgentState, Peer};
use crate::underlay::direct_link;

/// How many hosts' rows go to the kernel together.
const BATCH: usize = 250;
/// With more changes than this at once, the log has only their number.
const LOGGED: usize = 20;

pub struct Peers<'a> {
    pub state: &'a AgentState,
    pub tunnel: tunnel::Supervisor,
    /// Those whose rows the kernel refused, or that were made for a former address of this host.
    pub outdated: BTreeSet<Arc<str>>,
}

impl Peers<'_> {
    /// Declares the rows of all leases that are new, changed, gone or outdated.
    pub async fn update(&mut self, site: &Site, own: Subnets, leases: &Leases) {
        let mut changed = std::mem::take(&mut self.outdated);
        {
            let known = &self.state.facts.borrow().peers;
            let is_new = |(name, lease): &(&Arc<str>, &Found)| {
                known.get(*name).is_none_or(|peer| peer.lease != **lease)
            };
            changed.extend(leases.iter().filter(is_new).map(|(name, _)| name.clone()));
            changed.extend(
                known
                    .keys()
                    .filter(|name| !leases.contains_key(*name))
                    .cloned(),
            );
        }
        let changed = Vec::from_iter(changed);
        for names in changed.chunks(BATCH) {
            let mut batch = Vec::new();
            let mut singles = Vec::new();
            for name in names {
                for owner in self.declare(site, own, name, leases.get(name)) {
                    // A refusal undoes its whole batch, and with it the routes that were taken over.
                    if owner.1.iter().any(|row| is_off_link(site, row)) {
                        singles.push((name, owner));
                    } else {
                        batch.push((name, owner));
                    }
                }
            }
            let owners = batch.iter().map(|(_, owner)| owner.clone()).collect();
            if self.state.kernel.set_many(owners).await.is_err() {
                singles.extend(batch);
            }
            for (name, (owner, rows)) in singles {
                if let Err(error) = self.state.kernel.set(&owner, rows).await {
                    self.refused(name, error.to_string());
                }
            }
        }
        self.log(&changed);
        let usable = leases
            .values()
            .flatten()
            .filter(|lease| !lease.subnets.overlap(&own));
        // Without a configuration, the process ends.
        if let Err(error) = self
            .tunnel
            .configure(site.tunnel(usable.map(Arc::as_ref)))
            .await
        {
            warn!(
                error = format!("{error:#}"),
                "cannot configure the tunnel to the other hosts"
            );
        }
    }

    /// Records a host's lease and returns its rows; none if it is gone or unusable.
    fn declare(
        &self,
        site: &Site,
        own: Subnets,
        name: &Arc<str>,
        lease: Option<&Found>,
    ) -> Vec<OwnerRows> {
        let (peer, rows) = lease.map(|lease| peer(site, own, lease)).unzip();
        self.state.facts.send_modify(|facts| {
            match peer {
                Some(peer) => facts.peers.insert(name.clone(), peer),
                None => facts.peers.remove(name),
            };
        });
        let rows = rows.unwrap_or_default();
        if site.config.backend != Backend::HostGw {
            return vec![(format!("peer/{name}"), rows)];
        }
        // A host may be on this link in only one IP family.
        let is_v6 = |row: &Row| matches!(row, Row::Route(route) if route.dst.addr().is_ipv6());
        let (v6, v4) = rows.into_iter().partition(is_v6);
        vec![
            (format!("peer/{name}"), v4),
            (format!("peer-v6/{name}"), v6),
        ]
    }

    fn refused(&mut self, name: &Arc<str>, error: String) {
        self.outdated.insert(name.clone());
        self.state.facts.send_modify(|facts| {
            if let Some(peer) = facts.peers.get_mut(name) {
                peer.problem = Some(error);
            }
        });
    }

    fn log(&self, changed: &[Arc<str>]) {
        let peers = &self.state.facts.borrow().peers;
        for name in changed {
            let name = &**name;
            match peers.get(name) {
                Some(Peer {
                    problem: Some(problem),
                    ..
                }) => warn!(name, problem, "cannot reach another host's subnet"),
                _ if changed.len() > LOGGED => {}
                Some(Peer {
                    lease: Ok(lease), ..
                }) => {
                    info!(name, subnet = %lease.subnets, host = %lease.attributes.public_ip, "another host's subnet added");
                }
                _ => info!(name, "another host's subnet removed"),
            }
        }
        if changed.len() > LOGGED {
            info!(hosts = changed.len(), "routes to other hosts changed");
        }
    }
}

/// Whether a row is a plain route whose gateway seems to be behind a router.
pub fn is_off_link(site: &Site, row: &Row) -> bool {
    matches!(row, Row::Route(Route { via: Some(via), onlink: false, .. })
        if !site.local.underlay.is_on_link(*via) && direct_link(*via).is_none())
}

pub fn peer(site: &Site, own: Subnets, found: &Found) -> (Peer, Vec<Row>) {
    let mut peer = Peer {
        lease: found.clone(),
        problem: found.clone().err(),
        ends: Vec::new(),
        device: None,
        targets: Vec::new(),
    };
    let Ok(lease) = found else {
        return (peer, Vec::new());
    };
    let rows = if lease.subnets.overlap(&own) {
        Err(PeerError::Overlap)
    } else {
        site.peer_rows(lease, direct_link)
    };
    match &rows {
        Ok(rows) => {
            peer.targets = Target::all(site, lease, rows);
            peer.ends = site.tunnel_ends(lease, rows);
            peer.device = rows.iter().find_map(|row| match row {
                Row::Neighbour { ip, mac, .. } => Some((*ip, *mac)),
                _ => None,
            });
        }
        Err(error) => peer.problem = Some(error.to_string()),
    }
    (peer, rows.unwrap_or_default())
}
