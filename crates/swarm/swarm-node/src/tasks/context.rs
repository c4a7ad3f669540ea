//! The parts of this node that all of its tasks use.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cnm::Controller;
use engine::Engine;
use engine::toolkit::ImageStore;
use engine_types::{ErrorKind, Result};
use swarm::ca::Identity;
use swarm_wire::pb;
use tokio::sync::{Mutex, mpsc, watch};
use tracing::{debug, warn};
use tunnel::SwarmKey;

use super::attachments::{Attachment, Attachments};
use crate::anywhere::Anywhere;
use crate::data::Ledger;
use crate::images::{Fetcher, Needed, ServedImages};
use crate::peer_exchange::GossipSlot;

/// Seconds between the attempts to remove a network.
const FORGET_PAUSES: [u64; 7] = [5, 10, 30, 60, 300, 900, 3600];

pub struct NodeContext {
    pub engine: Engine,
    pub ledger: Ledger,
    pub images: Arc<Fetcher>,
    pub needed_images: Arc<Needed>,
    pub served_images: Arc<ServedImages>,
    pub networks: Controller,
    pub exec_root: PathBuf,
    pub attachments: Attachments,
    /// Attachments that containers use, but that the managers no longer know.
    pub forgotten: mpsc::UnboundedSender<Attachment>,
    pub anywhere: Arc<Anywhere>,
    pub gossip: GossipSlot,
    /// Keys for packets of encrypted networks; empty until a manager has sent them.
    pub tunnel_keys: watch::Sender<Vec<SwarmKey>>,
    vxlan_port: AtomicU32,
    /// Networks whose removal is being tried again.
    forgetting: Arc<Mutex<BTreeSet<String>>>,
}

impl NodeContext {
    pub fn new(
        engine: Engine,
        ledger: Ledger,
        identity: Identity,
        networks: Controller,
        anywhere: Arc<Anywhere>,
        exec_root: PathBuf,
        forgotten: mpsc::UnboundedSender<Attachment>,
    ) -> Self {
        // Stored tasks resume before a manager has sent the port.
        let vxlan_port = networks.vxlan_port().unwrap_or_default();
        Self {
            images: Arc::new(Fetcher::new(ImageStore::new(&engine), identity)),
            needed_images: Arc::default(),
            served_images: Arc::new(ServedImages::new(ImageStore::new(&engine))),
            engine,
            ledger,
            networks,
            exec_root,
            attachments: Attachments::default(),
            forgotten,
            gossip: anywhere.gossip.clone(),
            anywhere,
            tunnel_keys: watch::Sender::default(),
            forgetting: Arc::default(),
            vxlan_port: AtomicU32::new(vxlan_port.into()),
        }
    }

    /// The swarm's VXLAN port; 0 means the default port.
    pub fn vxlan_port(&self) -> u32 {
        self.vxlan_port.load(Ordering::Relaxed)
    }

    pub fn set_vxlan_port(&self, port: u32) {
        self.vxlan_port.store(port, Ordering::Relaxed);
    }

    /// Removes a swarm network from this node unless a container or task still uses it. If its plugin fails, tries again in the background.
    pub async fn forget_unused_network(&self, id: &str) {
        let Err(error) = forget_network(&self.networks, id).await else {
            return;
        };
        let forgetting = self.forgetting.clone();
        if !forgetting.lock().await.insert(id.to_owned()) {
            return;
        }
        warn!(network = id, %error, "cannot remove a swarm network from this node: trying again");
        let networks = self.networks.clone();
        let id = id.to_owned();
        boxed::spawn(async move {
            for pause in FORGET_PAUSES {
                tokio::time::sleep(Duration::from_secs(pause)).await;
                if forget_network(&networks, &id).await.is_ok() {
                    break;
                }
            }
            forgetting.lock().await.remove(&id);
        });
    }
}

async fn forget_network(networks: &Controller, id: &str) -> Result<()> {
    match networks.forget_shared_network(id).await {
        Err(error) if error.kind == ErrorKind::Forbidden => {
            debug!(network = id, %error, "swarm network is still in use on this node");
            Ok(())
        }
        forgotten => forgotten,
    }
}

pub fn platform() -> pb::Platform {
    pb::Platform {
        architecture: std::env::consts::ARCH.into(),
        os: "linux".into(),
    }
}
