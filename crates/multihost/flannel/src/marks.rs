//! Decides which of a host's networks is its first. That one has flanneld's names for devices and
//! chains, and [`MARK`]. Each further network has a mark that follows from its prefix.
//!
//! A running agent listens on an abstract socket with the name of its mark.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, SocketAddr};

use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};

use crate::config::NetworkConfig;
use crate::error::Error;
use crate::identity::{FURTHER, MARK};
use crate::iptables::{Chain, FORWARD, NAT};
use crate::rows::tunnel_device;
use crate::settings::Settings;

/// The network that the objects with the first names belong to.
#[derive(PartialEq)]
enum Owner {
    Nobody,
    This,
    Another,
}

/// Returns the network's mark, and the task that holds its lock.
pub async fn claim(
    settings: &Settings,
    config: &NetworkConfig,
) -> Result<(String, JoinSet<()>), Error> {
    let identity = &settings.identity;
    let mut lock = JoinSet::new();
    let owner = owner(settings, config).await.map_err(Error::Read)?;
    if may_be_first(settings, &owner) {
        let listener = listen();
        if !identity.flanneld_runs && (listener.is_ok() || !is_running(MARK).await) {
            lock.spawn(async move {
                while let Ok(listener) = &listener {
                    admission::accept(|| listener.accept()).await;
                }
            });
            return Ok((MARK.into(), lock));
        }
        if owner == Owner::This {
            return Err(Error::AlreadyRunning);
        }
    }
    Ok((identity.further_mark.clone(), lock))
}

/// Returns the mark that the network would have once its present agent has stopped.
pub async fn predict(settings: &Settings, config: &NetworkConfig) -> io::Result<String> {
    if may_be_first(settings, &owner(settings, config).await?) {
        return Ok(MARK.into());
    }
    Ok(settings.identity.further_mark.clone())
}

fn may_be_first(settings: &Settings, owner: &Owner) -> bool {
    settings.identity.name.is_empty() && *owner != Owner::Another
}

async fn owner(settings: &Settings, config: &NetworkConfig) -> io::Result<Owner> {
    let was_further = settings.previous.contains(FURTHER);
    // The cluster may have got another `Network` since the last run.
    let mut networks = Vec::from_iter(config.networks());
    networks.extend(crate::env::networks(&settings.previous).unwrap_or_default());
    // It may also have been set up anew, which leaves no file.
    let inherits = settings.identity.is_default && !was_further;
    let devices = config
        .families()
        .filter_map(|v6| tunnel_device(&config.backend, v6, true));
    let devices = Vec::from_iter(devices.map(|(name, _)| name));

    let mut owner = Owner::Nobody;
    for link in netstate::host_interfaces()? {
        let is_of_flanneld = link.alias.is_empty() && devices.contains(&link.name);
        let is_this = link
            .addresses
            .iter()
            .any(|own| networks.iter().any(|network| network.contains(&own.prefix)));
        if is_this && (link.alias == MARK || (is_of_flanneld && settings.identity.flanneld_runs)) {
            return Ok(Owner::This);
        }
        if link.alias == MARK && !(inherits && devices.contains(&link.name)) {
            owner = Owner::Another;
        }
    }
    if settings.iptables.is_some() {
        networks.dedup();
        let chains = networks
            .into_iter()
            .flat_map(|network| [NAT, FORWARD].map(|kind| Chain::empty(kind, MARK, network)));
        let served =
            spawn_blocking(|| Vec::from_iter(chains.filter_map(|chain| chain.serves_network())))
                .await?;
        if served.contains(&true) && owner == Owner::Nobody {
            return Ok(Owner::This);
        }
        if !served.is_empty() && !inherits {
            owner = Owner::Another;
        }
    }
    let tables = netstate::host_tables().unwrap_or_default();
    if was_further && tables.iter().any(|table| table.name == MARK) {
        owner = Owner::Another;
    }
    Ok(owner)
}

fn listen() -> io::Result<UnixListener> {
    let listener = net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(MARK)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Whether an agent with this mark runs. Anybody can bind the name, so only root's socket counts.
pub async fn is_running(mark: &str) -> bool {
    let stream = UnixStream::connect(format!("\0{mark}")).await;
    stream
        .and_then(|stream| stream.peer_cred())
        .is_ok_and(|peer| peer.uid() == 0)
}
