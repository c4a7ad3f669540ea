//! Leases: each is a session of its own, whose client keeps it alive.

use std::sync::Arc;

use async_trait::async_trait;
use zookeeper_client::{Client, Error as ZkError};

use super::nodes::bounded;
use crate::lease::Renew;
use crate::{Error, Result};

pub struct Session(pub Arc<Client>);

#[async_trait]
impl Renew for Session {
    async fn renew(&self, _: &str) -> Result<()> {
        match self.0.state().is_terminated() {
            true => Err(Error::LeaseExpired),
            false => Ok(()),
        }
    }

    async fn revoke(&self, _: &str) -> Result<()> {
        // Without keys, the session itself may end later.
        let client = &self.0;
        for node in bounded(client, client.list_ephemerals("/")).await? {
            match bounded(client, client.delete(&node, None)).await {
                Ok(()) | Err(ZkError::NoNode) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
