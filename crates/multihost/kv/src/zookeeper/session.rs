//! Sessions. Each lease has its own, whose client keeps it alive.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::timeout;
use zookeeper_client::{Client, Connector, Error as ZkError, SessionState};

use super::nodes::{REQUEST_TIMEOUT, bounded};
use crate::lease::Renew;
use crate::{Error, Result};

pub async fn connect(servers: &str, connector: Connector) -> Result<Client, ZkError> {
    let connect = connector.with_fail_eagerly().connect(servers);
    timeout(REQUEST_TIMEOUT, connect)
        .await
        .unwrap_or(Err(ZkError::Timeout))
}

pub fn is_connected(client: &Client) -> bool {
    let state = client.state();
    !state.is_terminated() && state != SessionState::Disconnected
}

pub struct Session {
    pub client: Arc<Client>,
    pub servers: String,
}

#[async_trait]
impl Renew for Session {
    async fn renew(&self, _: &str) -> Result<()> {
        if self.client.state().is_terminated() {
            return Err(Error::LeaseExpired);
        }
        Ok(())
    }

    async fn revoke(&self, _: &str) -> Result<()> {
        // A client's pauses between its tries grow as long as the outage has lasted.
        let client = if is_connected(&self.client) {
            &*self.client
        } else {
            let connector = Client::connector().with_session(self.client.session().clone());
            &connect(&self.servers, connector).await?
        };
        // Without keys, the session itself may end later.
        for node in bounded(client, client.list_ephemerals("/")).await? {
            match bounded(client, client.delete(&node, None)).await {
                Ok(()) | Err(ZkError::NoNode) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
