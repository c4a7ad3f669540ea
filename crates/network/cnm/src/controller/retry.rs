//! Tries rows of peers and services again that the kernel has refused. Nobody else would: other
//! hosts announce a change only once, and `netstate` keeps nothing of a failed batch.

use std::sync::{Arc, Weak};
use std::time::Duration;

use retry::Backoff;
use tokio::sync::Notify;

use super::peers::apply_peers;
use crate::context::Context;
use crate::service::update::update_services;

const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// Runs until the context is dropped. The pause doubles as long as the kernel refuses something.
pub(super) async fn retry_refused(context: Weak<Context>, refused: Arc<Notify>) {
    let mut backoff = RETRY;
    loop {
        refused.notified().await;
        tokio::time::sleep(backoff.pause()).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        for (network, destinations) in context.refused.take() {
            let network = [network];
            let locks = context.lock_network_rows(&network).await;
            apply_peers(&context, &network[0], &Vec::from_iter(destinations)).await;
            drop(locks);
            update_services(&context, &network).await;
        }
        if context.refused.is_empty() {
            backoff.reset();
        }
    }
}
