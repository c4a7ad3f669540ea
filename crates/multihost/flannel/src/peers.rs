//! The routes to the other hosts' subnets.

use std::collections::BTreeSet;
use std::sync::Arc;

use netstate::{OwnerRows, Row};
use tracing::{info, warn};

use crate::lease::{Found, Leases, PeerError, Subnets};
use crate::rows::Site;
use crate::state::{AgentState, Peer};

/// How many hosts' rows go to the kernel together.
const BATCH: usize = 250;
/// With more changes than this at once, the log has only their number.
const LOGGED: usize = 20;

pub struct Peers<'a> {
    pub state: &'a AgentState,
    pub tunnel: &'a tunnel::Supervisor,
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
            let declare = |name: &Arc<str>| self.declare(site, own, name, leases.get(name));
            let owners: Vec<OwnerRows> = names.iter().map(declare).collect();
            if self.state.kernel.set_many(owners.clone()).await.is_err() {
                for (name, (owner, rows)) in names.iter().zip(owners) {
                    if let Err(error) = self.state.kernel.set(&owner, rows).await {
                        self.refused(name, error.to_string());
                    }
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
    ) -> OwnerRows {
        let (peer, rows) = lease.map(|lease| peer(site, own, lease)).unzip();
        self.state.facts.send_modify(|facts| {
            match peer {
                Some(peer) => facts.peers.insert(name.clone(), peer),
                None => facts.peers.remove(name),
            };
        });
        (format!("peer/{name}"), rows.unwrap_or_default())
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

fn peer(site: &Site, own: Subnets, found: &Found) -> (Peer, Vec<Row>) {
    let mut peer = Peer {
        lease: found.clone(),
        problem: found.clone().err(),
        ends: Vec::new(),
        device: None,
    };
    let Ok(lease) = found else {
        return (peer, Vec::new());
    };
    let rows = match lease.subnets.overlap(&own) {
        true => Err(PeerError::Overlap),
        false => site.peer_rows(lease),
    };
    match &rows {
        Ok(rows) => {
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
