//! The work that only the leading manager does. It starts when a manager becomes the leader and stops when it no longer is.
//!
//! ```text
//!  nodes, managers ──► certificates  dispatcher  attachments  logs  control_service  membership      gRPC, by way of `manager::leadership`
//!                           └────────────┴────────────┴── store ──────────┴──────────────┘
//!                                                           ▲
//!                             reconciler  plugins  roles  network_keys  root_rotation  shared_key    background tasks
//! ```
//!
//! All that a leader knows it reads from the store when it starts. So the next one, here or on another manager, continues where
//! this one stopped.

/// Logs a failed write to the store. A lost leadership is only a warning: the next leader does the
/// work.
macro_rules! log_failed_write {
    ($error:ident, $($event:tt)+) => {
        if matches!($error, raft_store::Error::NotLeader) {
            tracing::warn!(%$error, $($event)+);
        } else {
            tracing::error!(%$error, $($event)+);
        }
    };
}

mod approval;
mod attachments;
pub(crate) mod background;
pub(crate) mod certificates;
mod control_service;
pub(crate) mod dispatcher;
pub(crate) mod logs;
mod membership;
mod network_keys;
mod plugins;
mod reconciler;
mod roles;
mod root_rotation;
#[cfg(test)]
mod scale;
pub(crate) mod shared_key;
#[cfg(test)]
mod simulation;

use std::future::Future;

use axum::extract::Request;
use swarm_wire::pb;
use tonic::codegen::Service;
use tonic::codegen::http::Response;
use tonic::service::Routes;
use tracing::info;

use self::attachments::Attachments;
use self::background::Background;
use self::certificates::Certificates;
use self::control_service::ControlService;
use self::dispatcher::Dispatcher;
use self::logs::Logs;
use self::membership::Membership;
use self::plugins::{Link, Plugins};
use crate::anywhere::encryption;
use crate::ca::Identity;
use crate::control::Control;
use crate::replica::access::{self, ANY_NODE, MANAGERS};
use crate::replica::config::Config;
use crate::replica::grpc_store::ClusterStore;
use crate::replica::peers::Peers;

/// The running work of the leader. Call [`Leader::stop`] instead of dropping it.
pub(crate) struct Leader {
    pub dispatcher: Dispatcher,
    services: Routes,
    background: Background,
}

impl Leader {
    /// Starts on a store that leads.
    ///
    /// Sessions with an earlier leader are over: nodes that were not down are UNKNOWN until they open one here.
    pub async fn start(
        cluster: ClusterStore,
        identity: &Identity,
        peers: Peers,
        config: &Config,
    ) -> Result<Self, raft_store::Error> {
        let take_over = |tx: &mut raft_store::Tx| {
            dispatcher::mark_nodes_unknown(tx)?;
            encryption::set_initial_setting(tx)
        };
        cluster.store.update(take_over).await?;

        let background = Background::default();
        let dispatcher = Dispatcher::start(cluster.clone(), &identity.node_id, background.clone());
        let plugins = Plugins::new(cluster.store.clone(), background.clone());
        let link = match &config.plugins {
            Some(of_host) => plugins.start(of_host.clone(), config.excluded.clone()),
            None => Link::default(),
        };
        background.spawn(reconciler::run(
            cluster.store.clone(),
            config.excluded.clone(),
            link,
            background.clone(),
        ));
        background.spawn(roles::run(
            cluster.clone(),
            peers.clone(),
            background.clone(),
        ));
        background.spawn(network_keys::run(cluster.clone(), background.clone()));
        background.spawn(root_rotation::run(
            cluster.clone(),
            identity.clone(),
            background.clone(),
        ));
        background.spawn(shared_key::run(
            cluster.clone(),
            identity.clone(),
            peers.clone(),
            background.clone(),
        ));
        info!(node.id = identity.node_id, "leading the swarm");
        Ok(Self {
            dispatcher: dispatcher.clone(),
            services: services(
                &cluster,
                identity,
                peers,
                dispatcher,
                config,
                plugins,
                &background,
            ),
            background,
        })
    }

    /// Answers a gRPC call. [`Self::stop`] waits for the answer.
    pub fn call(
        &self,
        request: Request,
    ) -> impl Future<Output = Response<tonic::body::Body>> + Send + use<> {
        let answer = self.services.clone().call(request);
        self.background.track(async move {
            let Ok(response) = answer.await;
            response
        })
    }

    /// Ends the nodes' sessions and all other work. When it returns, nothing of it runs any more and no transaction is under way.
    pub async fn stop(&self) {
        self.background.stop().await;
        info!("no longer leading the swarm");
    }
}

fn services(
    cluster: &ClusterStore,
    identity: &Identity,
    peers: Peers,
    dispatcher: Dispatcher,
    config: &Config,
    plugins: Plugins,
    background: &Background,
) -> Routes {
    use pb::control_server::ControlServer;
    use pb::dispatcher_server::DispatcherServer;
    use pb::log_broker_server::LogBrokerServer;
    use pb::logs_server::LogsServer;
    use pb::raft_membership_server::RaftMembershipServer;
    use pb::readiness_server::ReadinessServer;
    use pb::resource_allocator_server::ResourceAllocatorServer;

    let certificates =
        Certificates::new(cluster.clone(), identity.live.clone(), background.clone());
    let attachments = Attachments::new(cluster.clone(), background.clone());
    let logs = Logs::new(cluster.clone(), background.clone());
    let own = identity.live.clone();
    let control = Control::for_leader(cluster.store.clone(), own, config.excluded.clone());
    let control = ControlService::new(control, peers, plugins);
    let membership = Membership {
        store: cluster.store.clone(),
        identity: identity.clone(),
    };
    let nodes = access::require(cluster, ANY_NODE);
    let managers = access::require(cluster, MANAGERS);
    // `Certificates` checks callers itself: a node that joins has no certificate yet. So does `Readiness`, whose calls differ in their roles.
    Routes::new(pb::ca_server::CaServer::new(certificates.clone()))
        .add_service(pb::node_ca_server::NodeCaServer::new(certificates))
        .add_service(ReadinessServer::new(dispatcher.readiness.clone()))
        .add_service(DispatcherServer::with_interceptor(
            dispatcher,
            nodes.clone(),
        ))
        .add_service(ResourceAllocatorServer::with_interceptor(
            attachments,
            nodes.clone(),
        ))
        .add_service(LogBrokerServer::with_interceptor(logs.clone(), nodes))
        .add_service(LogsServer::with_interceptor(logs, managers.clone()))
        .add_service(ControlServer::with_interceptor(control, managers.clone()))
        .add_service(RaftMembershipServer::with_interceptor(membership, managers))
        .prepare()
}
