//! Starts a manager on this node when it is promoted, and stops it when it is demoted. The certificate says which of the two it is.

use std::sync::Arc;
use std::time::Duration;

use engine::Events;
use swarm::agent::{self, Agent};
use swarm::ca::Identity;
use swarm::manager::{self, Manager};
use tracing::{info, warn};

use crate::addresses::loopback_if_unspecified;
use crate::errors;
use crate::events;
use crate::images::ServedImages;
use crate::node::OwnManager;

/// Pause after a failed attempt to join the managers.
const RETRY: Duration = Duration::from_secs(2);

pub struct Role {
    pub identity: Identity,
    pub agent: Agent,
    pub config: manager::Config,
    pub manager: OwnManager,
    pub events: Events,
    pub images: Arc<ServedImages>,
}

impl Role {
    pub async fn follow(self) {
        loop {
            let manager = self.manager.get();
            self.identity.wait_for_role(manager.is_none()).await;
            match manager {
                None => self.promoted().await,
                Some(manager) => self.demoted(&manager).await,
            }
        }
    }

    async fn promoted(&self) {
        let managers = self.agent.status().borrow().managers.clone();
        let managers: Vec<_> = managers.into_iter().map(|peer| peer.addr).collect();
        let identity = self.identity.clone();
        match Manager::join(self.config.clone(), identity, &managers).await {
            Ok(manager) => {
                info!("this node was promoted: its manager has joined the others");
                self.adopt(manager);
            }
            Err(error) => {
                let error = errors::from_manager(error);
                warn!(%error, "this node was promoted, but cannot join the managers yet");
                tokio::time::sleep(retry::jittered(RETRY)).await;
            }
        }
    }

    /// Makes a running manager this node's.
    pub fn adopt(&self, manager: Manager) {
        self.agent.set_own_manager(Some(agent::OwnManager {
            advertised: self.config.advertise.to_string(),
            local: loopback_if_unspecified(manager.local_addr()),
        }));
        manager.serve_images(self.images.clone());
        let commits = manager.store().watch();
        boxed::spawn(events::publish(commits, self.events.clone()));
        self.manager.replace(Some(manager));
    }

    async fn demoted(&self, manager: &Manager) {
        info!("this node was demoted: its manager stops");
        self.manager.replace(None);
        self.agent.set_own_manager(None);
        manager.stop().await;
        // If it is promoted again, it becomes another member of the managers' group.
        if let Err(error) = disk::remove_dir_all(&self.config.dir.join("raft")) {
            warn!(%error, "cannot delete the managers' store");
        }
    }
}
