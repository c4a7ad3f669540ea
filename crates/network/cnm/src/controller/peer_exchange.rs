//! Tells other hosts of this host's endpoints, and learns of theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use peers::{LocalEndpoints, News, PeerExchange};
use tokio::sync::{mpsc, watch};

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use crate::context::Context;

/// Network and id of an endpoint.
type EndpointId = (String, String);

/// Announces this host's endpoints to other hosts. Call it after a change of a sandbox.
pub(super) fn announce_endpoints(context: &Context) {
    update_encrypted_tunnel(context);
    let now = Arc::new(context.state().local_endpoints());
    context.local_endpoints.send_if_modified(|former| {
        let changed = *former != now;
        *former = now;
        changed
    });
}

impl Controller {
    /// This host's endpoints, as announced to other hosts.
    pub fn local_endpoints(&self) -> watch::Receiver<Arc<LocalEndpoints>> {
        self.0.local_endpoints.subscribe()
    }

    /// Exchanges peers and names with other hosts until the exchange ends or this is dropped.
    pub async fn exchange_peers(&self, exchange: &dyn PeerExchange) {
        let (withdrawn, to_confirm) = mpsc::unbounded_channel();
        tokio::select! {
            () = self.announce(exchange) => {}
            () = self.learn(exchange, withdrawn) => {}
            () = self.confirm(exchange, to_confirm) => {}
        }
    }

    async fn announce(&self, exchange: &dyn PeerExchange) {
        let mut local = self.local_endpoints();
        loop {
            let now = local.borrow_and_update().clone();
            exchange.announce(&now).await;
            if local.changed().await.is_err() {
                return;
            }
        }
    }

    async fn learn(
        &self,
        exchange: &dyn PeerExchange,
        withdrawn: mpsc::UnboundedSender<EndpointId>,
    ) {
        while let Some(news) = exchange.next().await {
            match news {
                News::RemoteEndpoint {
                    network,
                    endpoint,
                    peer,
                } => self.set_peer(&network, &endpoint, peer).await,
                News::Names {
                    network,
                    endpoint,
                    record,
                } => {
                    let record = record.map(|record| *record);
                    self.set_names(&network, &endpoint, record).await;
                }
                News::Withdrawn { network, endpoint } => {
                    self.set_names(&network, &endpoint, None).await;
                    // It can only fail when the exchange ends.
                    let _ = withdrawn.send((network, endpoint));
                }
                News::Complete { network, endpoints } => {
                    self.retain_remote(&network, &endpoints).await;
                }
                News::Node { address, present } => self.set_node(address, present),
            }
        }
    }

    /// Confirms withdrawn endpoints once the kernel opens no new connections to them.
    async fn confirm(
        &self,
        exchange: &dyn PeerExchange,
        mut withdrawn: mpsc::UnboundedReceiver<EndpointId>,
    ) {
        let mut batch = Vec::new();
        while withdrawn.recv_many(&mut batch, usize::MAX).await > 0 {
            let networks: BTreeSet<&String> = batch.iter().map(|(network, _)| network).collect();
            let networks: Vec<String> = networks.into_iter().cloned().collect();
            if self.apply_names(&networks).await {
                exchange.confirm(&batch);
            }
            batch.clear();
        }
    }
}
