//! Keeps the processes that encrypt packets between hosts up to date: with the swarm's keys, and the hosts that share encrypted
//! networks with this one.

mod spi_hashes;
mod status;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cnm::{EncryptedTunnel, TunnelDevice};
use netstate::{EspKey, EspPolicy, Ns, Row, SecretKey};
use swarm_wire::pb;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::warn;
use tunnel::{Config, DockerEsp, Framing, Overlay, SpiHash, Status, Supervisor, SwarmKey};

use crate::peer_exchange::in_order_of_use;
use spi_hashes::SpiHashes;
pub use status::{TunnelStatus, describe, describe_in_tunnel};

/// The processes that encrypt packets between nodes.
#[derive(Clone, Debug)]
pub struct Tunnels {
    /// To and from nodes with Pontoon.
    pub to_pontoon: Arc<Supervisor>,
    /// To and from nodes with Docker's daemon.
    pub to_docker: Arc<Supervisor>,
}

impl Tunnels {
    /// Configures both, even if one fails. `None` stops them.
    pub async fn configure(
        &self,
        to_pontoon: Option<Config>,
        to_docker: Option<Config>,
    ) -> Result<(Status, Status), String> {
        let to_pontoon = self.to_pontoon.configure(to_pontoon).await;
        let to_docker = self.to_docker.configure(to_docker).await;
        let text = |error| format!("{error:#}");
        Ok((to_pontoon.map_err(text)?, to_docker.map_err(text)?))
    }
}

/// UDP port of encrypted packets, the one for ESP in UDP (RFC 3948).
const PORT: u16 = 4500;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The swarm's keys for packets between hosts; the first encrypts.
pub fn tunnel_keys(keys: &[pb::EncryptionKey]) -> Vec<SwarmKey> {
    let keys = in_order_of_use(keys, "networking:ipsec").into_iter();
    let keys = keys.map(|key| SwarmKey {
        tag: key.lamport_time as u32,
        secret: key.key.clone(),
    });
    keys.collect()
}

/// Asks for the state of the tunnels, or for the reason why they do not work.
pub type StatusRequest = oneshot::Sender<Result<TunnelStatus, String>>;

/// Runs until it is dropped. The processes and the kernel go on then.
///
/// `dir` is the swarm's directory.
pub async fn encrypt_tunnels(
    networks: cnm::Controller,
    mut keys: watch::Receiver<Vec<SwarmKey>>,
    tunnels: Tunnels,
    dir: PathBuf,
    mut requests: mpsc::Receiver<StatusRequest>,
) {
    let counter = dir.join("packet-numbers");
    let mut tunnel = networks.encrypted_tunnel();
    // After a restart of the daemon, the former keys are still in use.
    while keys.borrow_and_update().is_empty() {
        if keys.changed().await.is_err() {
            return;
        }
    }
    let mut failing = false;
    let mut hashes = SpiHashes::default();
    let mut asked: Option<StatusRequest> = None;
    loop {
        let wanted = tunnel.borrow_and_update().clone();
        let keys_now = keys.borrow_and_update().clone();
        let docker = hashes.find(wanted.as_ref(), &keys_now).await;
        let result = apply(
            &networks,
            &tunnels,
            wanted.as_ref(),
            &docker,
            &keys_now,
            &counter,
        )
        .await;
        if let Err(error) = &result
            && !failing
        {
            warn!(
                error,
                "encrypted networks do not reach all other nodes: trying again every second"
            );
        }
        failing = result.is_err();
        if let Some(asked) = asked.take() {
            let _ = asked.send(result);
        }
        let retry = async {
            match failing {
                true => tokio::time::sleep(RETRY_AFTER).await,
                false => std::future::pending().await,
            }
        };
        let changed = tokio::select! {
            changed = tunnel.changed() => changed,
            changed = keys.changed() => changed,
            () = retry => Ok(()),
            () = hashes.next_probe() => Ok(()),
            Some(request) = requests.recv() => {
                asked = Some(request);
                Ok(())
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

/// `docker`: the hosts that get packets in Docker's format.
async fn apply(
    networks: &cnm::Controller,
    tunnels: &Tunnels,
    wanted: Option<&EncryptedTunnel>,
    docker: &BTreeMap<Ipv4Addr, SpiHash>,
    keys: &[SwarmKey],
    counter: &Path,
) -> Result<TunnelStatus, String> {
    let (to_pontoon, to_docker) = match wanted {
        Some(wanted) => configs(wanted, docker, keys, counter),
        None => (None, None),
    };
    let in_kernel = wanted.filter(|wanted| wanted.kernel_esp);
    let rows = in_kernel.map_or_else(Vec::new, |wanted| esp_rows(wanted.address, docker, keys));
    let set = networks.set_esp_rows(rows).await;
    let (to_pontoon, to_docker) = tunnels.configure(to_pontoon, to_docker).await?;
    set.map_err(|error| error.message)?;
    Ok(TunnelStatus {
        to_pontoon,
        to_docker,
        in_kernel: in_kernel.is_some(),
    })
}

/// Keys and policies with which the kernel encrypts packets to Docker's nodes.
fn esp_rows(own: Ipv4Addr, docker: &BTreeMap<Ipv4Addr, SpiHash>, keys: &[SwarmKey]) -> Vec<Row> {
    let mut rows = Vec::new();
    for (host, hash) in docker {
        for (from, to) in [(own, *host), (*host, own)] {
            let keys = keys.iter().filter_map(|key| {
                let association = key.docker_association(from, to, *hash);
                Some(EspKey {
                    ns: Ns::Host,
                    from,
                    to,
                    spi: association.spi,
                    key: SecretKey(association.key.clone().try_into().ok()?),
                })
            });
            let keys: Vec<_> = keys.collect();
            let primary = keys.first().map(|key| key.spi);
            rows.push(Row::EspPolicy(EspPolicy {
                ns: Ns::Host,
                from,
                to,
                spi: primary.filter(|_| from == own),
            }));
            rows.extend(keys.into_iter().map(Row::EspKey));
        }
    }
    rows
}

/// The configurations of both processes. There is none for Docker's nodes if there are none, or if the kernel encrypts.
fn configs(
    tunnel: &EncryptedTunnel,
    docker: &BTreeMap<Ipv4Addr, SpiHash>,
    keys: &[SwarmKey],
    counter: &Path,
) -> (Option<Config>, Option<Config>) {
    let (address, to_docker) = (tunnel.address, &tunnel.to_docker);
    let config = |device: &TunnelDevice, listen: SocketAddr, framing| Config {
        device: device.name.clone(),
        netns: Some(tunnel.netns.clone()),
        listen,
        vxlan_port: Some(match tunnel.vxlan_port {
            0 => ipam::vxlan::DEFAULT_PORT,
            port => port,
        }),
        framing,
    };
    let overlay = Framing::Overlay(Overlay {
        address,
        counter: counter.to_owned(),
        keys: keys.to_vec(),
        hosts: tunnel.to_pontoon.hosts.clone(),
        port: PORT,
    });
    let docker_esp = || {
        Framing::DockerEsp(DockerEsp {
            address,
            counter: counter.to_owned(),
            keys: keys.to_vec(),
            hosts: docker.clone(),
        })
    };
    (
        Some(config(
            &tunnel.to_pontoon,
            ([0, 0, 0, 0], PORT).into(),
            overlay,
        )),
        // Docker's nodes expect packets from this address only.
        (!to_docker.hosts.is_empty() && !tunnel.kernel_esp)
            .then(|| config(to_docker, (address, 0).into(), docker_esp())),
    )
}
