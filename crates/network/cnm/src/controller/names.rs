//! Applies changed names to this host's resolvers and services.

use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use super::Controller;
use super::policy_filter::keep_filters;
use crate::context::Context;
use crate::sandbox::resolver::tell_resolvers;
use crate::service::update::update_services;

impl Controller {
    /// Applies changed names of other hosts to this host's resolvers and services at once. Returns false if the kernel still has
    /// the former rows.
    pub async fn apply_names(&self, networks: &[String]) -> bool {
        update_names(&self.0, networks).await
    }
}

/// Schedules an update of resolvers and services after names on other hosts have changed. Names often change by the thousand, so
/// one update covers many changes.
pub(super) fn update_names_soon(context: &Context, network: &str) {
    context.changed_names.add(|networks| {
        networks.insert(network.to_owned());
    });
}

/// See [`Controller::apply_names`].
pub(super) async fn update_names(context: &Context, networks: &[String]) -> bool {
    // The policy filters have to know a service before its name resolves.
    keep_filters(context, networks, None).await;
    let updated = update_services(context, networks).await;
    networks
        .iter()
        .for_each(|n| context.state().refresh_zone(n));
    tell_resolvers(context).await;
    context.self_managed_changed.notify_one();
    updated
}

/// Updates changed names until the context is dropped.
pub(super) async fn follow_names(context: Weak<Context>, changed: Arc<Notify>) {
    loop {
        changed.notified().await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let networks = Vec::from_iter(context.changed_names.take());
        update_names(&context, &networks).await;
    }
}
