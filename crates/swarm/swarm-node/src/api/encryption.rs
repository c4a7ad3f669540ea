//! `pontoon swarm encryption`, and the leading manager's task that switches the tunnel on for it.

use std::sync::Weak;
use std::time::Duration;

use engine_types::Result;
use swarm::anywhere::encryption;
use swarm::labels::ENCRYPTION;
use tokio::time::sleep;
use tracing::warn;

use super::anywhere::SetAnywhere;
use crate::node::{Cluster, LocalNode};

/// A join waits for this.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(10);

impl Cluster {
    pub async fn has_encryption(&self) -> Result<bool> {
        Ok(encryption::is_on(&self.view().await?))
    }

    /// Changes the setting, and moves a swarm with public addresses into the tunnel or out of it.
    pub async fn set_encryption(&self, is_on: bool) -> Result<()> {
        let is_public = encryption::public_address(&self.view().await?).is_some();
        let switch = SetAnywhere {
            on: is_on,
            ..SetAnywhere::default()
        };
        // While the setting is on, the swarm is in the tunnel, or its public nodes are cut off.
        if is_public && is_on {
            self.set_anywhere(switch).await?;
        }
        let cluster = self.cluster_object().await?;
        let mut spec = cluster.spec.clone().unwrap_or_default();
        ENCRYPTION.set(&mut spec, &is_on);
        self.update_spec(&cluster, spec).await?;
        if is_public && !is_on {
            let left = self.set_anywhere(switch).await;
            left.map_err(|error| {
                error.context("the setting is off, but `pontoon swarm anywhere off` has failed")
            })?;
        }
        Ok(())
    }
}

/// Switches the tunnel on whenever this manager leads and a node needs that.
pub(crate) async fn switch_on_when_needed(node: Weak<LocalNode>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let Ok(manager) = node.manager() else {
            continue;
        };
        if !manager.store().status().borrow().leads {
            continue;
        }
        let Some(wanted) = encryption::wanted_switch(&manager.view()) else {
            continue;
        };
        drop(manager);
        let request = SetAnywhere {
            on: true,
            port: Some(wanted.port),
            tcp_port: Some(wanted.tcp_port),
            force: false,
        };
        let switched = Cluster { node }.set_anywhere(request).await;
        if let Err(error) = switched {
            warn!(%error, "cannot encrypt the traffic between the nodes: trying again");
            sleep(RETRY_AFTER).await;
        }
    }
}
