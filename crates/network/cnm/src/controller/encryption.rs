//! Settings for the processes that encrypt packets between hosts: their devices, and the hosts to reach.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engine_types::Result;
use netstate::Row;
use tokio::sync::watch;

use super::Controller;
use crate::context::Context;
use crate::encrypted_tunnel::{EncryptedTunnel, TunnelDevice};

impl Controller {
    /// Follows the tunnel of this host's encrypted networks; `None` while it has none.
    pub fn encrypted_tunnel(&self) -> watch::Receiver<Option<EncryptedTunnel>> {
        self.0.encrypted_tunnel.subscribe()
    }

    /// Sets the keys and policies with which the kernel encrypts packets to hosts with Docker's daemon.
    pub async fn set_esp_rows(&self, rows: Vec<Row>) -> Result<()> {
        let owner = "encryption".to_owned();
        self.0.set_rows(vec![(owner, rows)]).await
    }
}

/// Call it after a change of this host's endpoints, of peers, or of the tunnel address.
pub(super) fn update_encrypted_tunnel(context: &Context) {
    let now = encrypted_tunnel(context);
    context.encrypted_tunnel.send_if_modified(|former| {
        let changed = *former != now;
        *former = now;
        changed
    });
}

fn encrypted_tunnel(context: &Context) -> Option<EncryptedTunnel> {
    let state = context.state();
    if state.host.vtep_ns.is_some() {
        return None;
    }
    let Some(IpAddr::V4(address)) = state.host.vtep else {
        return None;
    };
    let mut tunnel: Option<EncryptedTunnel> = None;
    for network in state.all_networks() {
        let driver = state.tunnel_driver(network);
        let devices = driver.and_then(|driver| driver.encrypting_devices(network));
        let Some(devices) = devices.filter(|_| state.is_in_use(&network.id)) else {
            continue;
        };
        let device = |name: &str| TunnelDevice {
            name: name.to_owned(),
            hosts: BTreeSet::new(),
        };
        let tunnel = tunnel.get_or_insert_with(|| EncryptedTunnel {
            netns: context.kernel.netns_path(&devices.ns),
            vxlan_port: network.vxlan_port,
            address,
            to_pontoon: device(devices.to_pontoon),
            to_docker: device(devices.to_docker),
            docker_daemons: BTreeSet::new(),
            kernel_esp: state.host.kernel_esp,
        });
        for peer in state.hosts_on(&network.id) {
            let device = match state.host.uses_docker_esp(peer) {
                false => &mut tunnel.to_pontoon,
                true => &mut tunnel.to_docker,
            };
            if let IpAddr::V4(host) = peer.vtep {
                device.hosts.insert(host);
                tunnel
                    .docker_daemons
                    .extend(peer.runs_docker.then_some(host));
            }
        }
    }
    tunnel
}
