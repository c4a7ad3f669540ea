//! The gRPC server on port 2377. Every manager answers `Health`, `Raft` and `Watch`; calls to all other services go to the leader.

use std::net::Ipv4Addr;

use axum::extract::Request;
use swarm_wire::pb;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tracing::error;

use super::connections;
use super::gate::Gate;
use super::health::Health;
use super::image_service::{self, SourceSlot};
use super::ipv6_port;
use super::leadership::Leadership;
use super::raft_service::RaftService;
use super::watch_service::WatchService;
use crate::ca::Identity;
use crate::engine_stream::Engines;
use crate::replica::access::{self, MANAGERS};
use crate::replica::grpc_store::ClusterStore;

/// Far more than an entry of any release, or a part of a snapshot.
const MAX_RAFT_MESSAGE: usize = 64 << 20;

pub(super) struct Server {
    pub engines: Engines,
    stop: CancellationToken,
    serving: Vec<JoinHandle<()>>,
}

impl Server {
    /// Serves all that a manager does.
    pub fn start(
        listener: TcpListener,
        identity: &Identity,
        cluster: &ClusterStore,
        images: &SourceSlot,
        leadership: Leadership,
    ) -> Self {
        use pb::health_server::HealthServer;
        use pb::raft_server::RaftServer;
        use pb::watch_server::WatchServer;

        let managers = access::require(cluster, MANAGERS);
        let members = access::require_manager_certificate(cluster);
        let raft = RaftService {
            cluster: cluster.clone(),
            identity: identity.clone(),
        };
        let raft = RaftServer::new(raft).max_decoding_message_size(MAX_RAFT_MESSAGE);
        let raft = InterceptedService::new(raft, members.clone());
        let watch = WatchServer::with_interceptor(WatchService(cluster.store.clone()), managers);
        let services = Routes::new(HealthServer::with_interceptor(Health, members))
            .add_service(raft)
            .add_service(watch)
            .into_axum_router()
            .fallback(move |request: Request| leadership.clone().call(request));
        let services = image_service::add_route(services, cluster, images.clone());
        let store = Some(cluster.store.clone());
        let gate = Gate::new(services.into(), cluster.cluster_id.clone(), store);
        let following = gate.clone().follow_blacklist(cluster.clone());
        let local = listener.local_addr();
        let mut server = Self::serve(listener, identity, gate.clone());
        if let Ok(local) = local
            && local.ip() == Ipv4Addr::UNSPECIFIED
        {
            let live = identity.live.clone();
            let engines = server.engines.clone();
            let serve = move |listener, stop| {
                connections::serve(listener, live.clone(), gate.clone(), engines.clone(), stop)
            };
            let ipv6 = ipv6_port::run(cluster.clone(), local.port(), server.stop.clone(), serve);
            server.serving.push(boxed::spawn(ipv6));
        }
        boxed::spawn(server.stop.clone().run_until_cancelled_owned(following));
        server
    }

    /// Serves only `Health`. The leader asks for it before it takes a new manager into the group.
    pub fn start_joining(listener: TcpListener, identity: &Identity) -> Self {
        let cluster_id = identity.cluster_id.clone();
        let managers = move |request: tonic::Request<()>| {
            access::check_certificate(access::peer(request.extensions())?, &cluster_id, MANAGERS)?;
            Ok(request)
        };
        let health = pb::health_server::HealthServer::with_interceptor(Health, managers);
        let gate = Gate::new(Routes::new(health), identity.cluster_id.clone(), None);
        Self::serve(listener, identity, gate)
    }

    fn serve(listener: TcpListener, identity: &Identity, gate: Gate) -> Self {
        let stop = CancellationToken::new();
        let engines = Engines::default();
        let serving = connections::serve(
            listener,
            identity.live.clone(),
            gate,
            engines.clone(),
            stop.clone(),
        );
        let serving = vec![boxed::spawn(serving)];
        Self {
            engines,
            stop,
            serving,
        }
    }

    /// Returns when the port is free. Open calls get a moment to end.
    pub async fn stop(self) {
        self.stop.cancel();
        for serving in self.serving {
            if let Err(error) = serving.await {
                error!(%error, "the manager's gRPC server failed");
            }
        }
    }
}
