//! The kernel's side of an agent: this host's devices, and the routes to the other hosts.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use netstate::{ADDRESS_CHECK, Ns, Row};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};
use tracing::{info, warn};

use crate::cloud::{self, CloudError};
use crate::cni::BRIDGE;
use crate::config::{Backend, NetworkConfig};
use crate::error::Error;
use crate::firewall;
use crate::identity::MARK;
use crate::interfaces::Interfaces;
use crate::key::KeyPair;
use crate::lease::{Leases, Subnets};
use crate::marks;
use crate::peers::Peers;
use crate::roaming::Roaming;
use crate::rows::{Local, PublicAddresses, Site, vxlan};
use crate::settings::{Joined, Settings};
use crate::state::AgentState;
use crate::underlay::Underlay;

/// Pause before the next attempt to do what the kernel refused.
const RETRY: Duration = Duration::from_secs(10);
/// Pause before the next search for the interface, at the start.
const START_RETRY: Duration = Duration::from_secs(1);
/// How often to look whether somebody has changed this host's route in the cloud.
const CLOUD_CHECK: Duration = Duration::from_secs(10 * 60);

pub struct Host {
    pub settings: Settings,
    pub state: AgentState,
    pub mark: String,
    pub read_key: fn(&Path) -> io::Result<KeyPair>,
}

impl Host {
    /// At boot, the interface may come later than the agent.
    pub async fn wait_for_site(
        &self,
        config: &NetworkConfig,
        source: &mut Joined,
    ) -> Result<Arc<Site>, Error> {
        let rules = &self.settings.interface;
        loop {
            let interfaces = Interfaces::read(config)?;
            let found = match source {
                Joined::Etcd(..) => {
                    let public = self.settings.public;
                    let found = interfaces.choose(rules, public);
                    found
                        .map(|underlay| (underlay, public))
                        .map_err(|error| error.to_string())
                }
                Joined::Kubernetes(cluster) => cluster.choose_underlay(&interfaces, rules).await,
            };
            match found {
                Ok((underlay, public)) => return self.site(config, underlay, public).await,
                Err(reason) => self.state.set_waiting(Some(reason)),
            }
            sleep(START_RETRY).await;
            if let Joined::Kubernetes(cluster) = source {
                cluster.refresh().await;
            }
        }
    }

    async fn site(
        &self,
        config: &NetworkConfig,
        underlay: Underlay,
        public: PublicAddresses,
    ) -> Result<Arc<Site>, Error> {
        let mut local = Local {
            is_first: self.mark == MARK,
            underlay,
            public,
            key: None,
            macs: [None; 2],
        };
        match &config.backend {
            Backend::WireGuard(_) => {
                let file = &self.settings.wireguard_key;
                local.key =
                    Some((self.read_key)(file).map_err(|error| Error::Key(file.clone(), error))?);
            }
            Backend::Vxlan(options) => {
                for (v6, mac) in [false, true].into_iter().zip(&mut local.macs) {
                    let device = self.state.kernel.link(&vxlan::device(options, v6)).await?;
                    let device = device.filter(|device| device.local == local.underlay.address(v6));
                    *mac = device.and_then(|device| device.mac);
                }
            }
            _ => {}
        }
        Ok(Arc::new(Site::new(config.clone(), local)?))
    }

    /// Sets up devices and firewall, and removes what earlier runs have left in their way.
    pub async fn take_over(&self, site: &Arc<Site>, subnets: Subnets) -> Result<(), Error> {
        let Self {
            settings,
            state,
            mark,
            ..
        } = self;
        self.set_up(site, subnets).await?;
        firewall::set_up(settings, state, &site.config, subnets, mark).await?;
        let stale = stale_addresses(site, subnets).map_err(Error::Read)?;
        for row in &stale {
            warn!("removing {row}, which is from a previous subnet: replace this node's pods");
        }
        state.kernel.remove_foreign(stale).await?;
        if site.local.is_first {
            // The network may have run as a further one.
            if let Err(error) = self.tunnel(false).configure(None).await {
                warn!(
                    error = format!("{error:#}"),
                    "cannot stop the previous tunnel process"
                );
            }
            let former = AgentState::start(&settings.identity).await?;
            former.kernel.remove_leftovers().await?;
        }
        Ok(())
    }

    fn tunnel(&self, is_first: bool) -> tunnel::Supervisor {
        let socket = &self.settings.tunnel_sockets[usize::from(!is_first)];
        tunnel::supervise(socket.clone(), self.settings.tunnel_arguments.clone())
    }

    /// Sets up this host's end of the data path.
    async fn set_up(&self, site: &Arc<Site>, subnets: Subnets) -> Result<(), Error> {
        let kernel = &self.state.kernel;
        kernel
            .own_routes_to(site.config.networks().collect())
            .await?;
        let rows = site.own_rows(subnets);
        let mut devices = Vec::new();
        for row in &rows {
            let Row::Link(link) = row else { continue };
            devices.push(link.name.clone());
            // flannel leaves its device behind when it stops.
            if let Some(found) = kernel.link(&link.name).await?
                && found.alias != self.mark
            {
                if found.alias != self.settings.identity.further_mark
                    && marks::is_running(&found.alias).await
                {
                    return Err(Error::DeviceInUse(link.name.clone()));
                }
                kernel.take_over_link(&link.name).await?;
            }
        }
        let misbound = self.misbound_devices(site, &rows).await?;
        let is_replaced = !misbound.is_empty();
        if is_replaced {
            kernel.remove("own").await?;
            kernel.remove_foreign(misbound).await?;
        }
        kernel.set("own", rows).await?;
        if is_replaced {
            // The routes to the peers went with the device.
            kernel.audit().await?;
        }
        for device in devices {
            // This fails without IPv6, and in a pod that is not privileged. flanneld goes on too.
            let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{device}/accept_ra"), "0");
        }
        route_in_cloud(site, subnets).await?;
        self.state
            .facts
            .send_modify(|facts| facts.own = Some((site.clone(), subnets)));
        Ok(())
    }

    /// Returns the rows of the devices that are bound to another interface than the underlay.
    pub async fn misbound_devices(&self, site: &Site, rows: &[Row]) -> Result<Vec<Row>, Error> {
        let mut misbound = Vec::new();
        for row in rows {
            if let Row::Link(link) = row
                && let Some(found) = self.state.kernel.link(&link.name).await?
                && found
                    .lower
                    .is_some_and(|index| index != site.local.underlay.index)
            {
                misbound.push(row.clone());
            }
        }
        Ok(misbound)
    }

    /// Follows the other hosts' leases and this host's address.
    pub async fn keep(
        &self,
        sites: watch::Sender<Arc<Site>>,
        subnets: Subnets,
        mut leases: watch::Receiver<Option<Leases>>,
        public: watch::Receiver<PublicAddresses>,
    ) -> Result<!, Error> {
        let state = &self.state;
        let mut site = sites.borrow().clone();
        let mut peers = Peers {
            state,
            tunnel: self.tunnel(site.local.is_first),
            outdated: [].into(),
        };
        let [mut retry, mut address_check] = [RETRY, ADDRESS_CHECK].map(interval);
        for timer in [&mut retry, &mut address_check] {
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let mut cloud = interval_at(Instant::now() + CLOUD_CHECK, CLOUD_CHECK);
        let mut roaming = Roaming::new(site.local.underlay.clone());
        loop {
            tokio::select! {
                Ok(()) = leases.changed() => {}
                _ = retry.tick(), if !peers.outdated.is_empty() => {}
                _ = address_check.tick() => {
                    let public = *public.borrow();
                    let moved = self.follow_address(&mut roaming, &site, subnets, public).await;
                    let has_changed = state.set_address_problem(moved.as_ref().err());
                    match moved {
                        Ok(Some(moved)) => {
                            site = moved;
                            sites.send_replace(site.clone());
                        }
                        Ok(None) if has_changed => {}
                        _ => continue,
                    }
                    // Which hosts are on its link, for one, may have changed.
                    peers.outdated.extend(state.facts.borrow().peers.keys().cloned());
                }
                _ = cloud.tick() => {
                    if let Err(error) = route_in_cloud(&site, subnets).await {
                        warn!(%error, "cannot check this host's route in the cloud");
                    }
                    continue;
                }
            }
            let Some(leases) = leases.borrow_and_update().clone() else {
                continue;
            };
            peers.update(&site, subnets, &leases).await;
            if !state.facts.borrow().has_routes {
                // Routes to hosts that have gone while this agent was stopped.
                state.kernel.remove_leftovers().await?;
                state.facts.send_modify(|facts| facts.has_routes = true);
            }
        }
    }

    /// Moves the data path if the host has another address.
    async fn follow_address(
        &self,
        roaming: &mut Roaming,
        former: &Site,
        subnets: Subnets,
        public: PublicAddresses,
    ) -> Result<Option<Arc<Site>>, Error> {
        let moved = roaming.check(&self.state.kernel, former, &self.settings.interface, public);
        let Some(underlay) = moved.await? else {
            return Ok(None);
        };
        let site = self.site(&former.config, underlay, public).await?;
        self.set_up(&site, subnets).await?;
        let Underlay {
            link, addresses, ..
        } = &site.local.underlay;
        info!(interface = link, ?addresses, public = %site.attributes.public_ip, "this host's address has changed");
        Ok(Some(site))
    }
}

/// Returns the addresses of former subnets on the CNI plugin's bridge and on the tunnel devices.
/// They would hide the hosts that get these subnets next. Before Linux 5.18, addresses have no mark
/// by which they would be removed as leftovers.
pub fn stale_addresses(site: &Site, own: Subnets) -> io::Result<Vec<Row>> {
    let mut names = vec![BRIDGE.to_owned()];
    for row in site.own_rows(own) {
        if let Row::Link(link) = row {
            names.push(link.name);
        }
    }
    let mut stale = Vec::new();
    for link in netstate::host_interfaces()? {
        if !names.contains(&link.name) || link.name == site.local.underlay.link {
            continue;
        }
        for address in link.addresses.iter().map(|address| address.prefix) {
            let is_own = own.iter().any(|own| own.contains(&address.addr()));
            if site.config.contains(address) && !is_own {
                stale.push(Row::Address {
                    ns: Ns::Host,
                    link: link.name.clone(),
                    address,
                });
            }
        }
    }
    Ok(stale)
}

async fn route_in_cloud(site: &Site, subnets: Subnets) -> Result<(), CloudError> {
    for ((network, subnet), address) in site
        .config
        .networks()
        .zip(subnets.iter())
        .zip(site.local.underlay.address(false))
    {
        let target = cloud::Target {
            network,
            subnet,
            address,
        };
        cloud::ensure_route(&site.config.backend, target).await?;
    }
    Ok(())
}
