//! This node's membership in the routing mesh: its lock, and the proxy for PROXY headers.

use std::path::PathBuf;
use std::sync::Arc;

use engine_types::{Error, Result};
use tokio::sync::Mutex;

use crate::userland_proxy::ProxyRelay;

pub(crate) struct Ingress {
    changing: Arc<Mutex<()>>,
    proxy: Option<Arc<dyn ProxyRelay>>,
}

impl Ingress {
    pub fn new(proxy: Option<Arc<dyn ProxyRelay>>) -> Self {
        Self {
            changing: Arc::default(),
            proxy,
        }
    }

    /// Runs a change that joins or leaves the routing mesh, after the changes before it.
    ///
    /// The change is a task of its own: the caller is dropped when its session with a manager ends,
    /// which must not leave half a sandbox.
    pub async fn change(
        &self,
        change: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        let lock = self.changing.clone().lock_owned().await;
        let task = boxed::spawn(async move {
            let _lock = lock;
            change.await
        });
        task.await.map_err(Error::system)?
    }

    /// Starts or stops the proxy. `sandbox` is the namespace of the ingress sandbox.
    pub async fn keep_proxy(&self, sandbox: Option<PathBuf>, needed: bool) {
        if let Some(proxy) = &self.proxy
            && let Err(error) = proxy.keep(sandbox, needed).await
        {
            tracing::error!(%error, "cannot start the proxy for PROXY headers: trying again every second");
        }
    }
}
