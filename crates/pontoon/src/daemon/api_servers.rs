//! Serves the API on every socket that the daemon listens on.

use anyhow::{Context as _, Result};
use engine_api::{Backend, ManagerListener, Scope, TlsListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{error, warn};

use crate::listen::Listener;
use crate::settings::Tls;

pub struct ApiServers {
    servers: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl ApiServers {
    pub fn start(
        listeners: Vec<Listener>,
        swarm_endpoints: Vec<Listener>,
        managers: ManagerListener,
        tls: Option<&Tls>,
        backend: &Backend,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut servers = JoinSet::new();
        let shutdown = || {
            let mut stopped = stopped.clone();
            async move {
                // An error means that the sender is gone: stop as well.
                let _ = stopped.wait_for(|stop| *stop).await;
            }
        };
        servers.spawn(engine_api::serve(
            managers,
            Scope::Node,
            backend.clone(),
            shutdown(),
        ));
        if !swarm_endpoints.is_empty() {
            let client = engine_api::manager_client(&backend.cluster);
            boxed::spawn(swarm_node::remote::keep_index(client));
        }
        let listeners = listeners.into_iter().map(|l| (l, Scope::Node));
        let endpoints = swarm_endpoints.into_iter().map(|l| (l, Scope::WholeSwarm));
        for (listener, scope) in listeners.chain(endpoints) {
            let backend = backend.clone();
            match listener {
                Listener::Unix(l) => {
                    servers.spawn(engine_api::serve(l, scope, backend, shutdown()))
                }
                Listener::Tcp(l) => {
                    if !tls.is_some_and(|tls| tls.verifies_clients) {
                        warn!(
                            address = ?l.local_addr(),
                            "the API is served over TCP without authentication: whoever can connect has root access to this host"
                        );
                    }
                    match tls {
                        Some(tls) => {
                            let l = TlsListener::new(l, tls.server.clone());
                            servers.spawn(engine_api::serve(l, scope, backend, shutdown()))
                        }
                        None => servers.spawn(engine_api::serve(l, scope, backend, shutdown())),
                    }
                }
            };
        }
        Self { servers, stop }
    }

    /// Resolves with an error when a server ends although nobody stopped it.
    pub async fn unexpected_end(&mut self) -> Result<()> {
        match self.servers.join_next().await {
            Some(ended) => ended.context("the API server ended"),
            None => std::future::pending().await,
        }
    }

    pub async fn stop(mut self) {
        let _ = self.stop.send(true);
        while let Some(ended) = self.servers.join_next().await {
            if let Err(error) = ended {
                error!(%error, "API server failed");
            }
        }
    }
}
