//! The connection to a running `buildkitd`, and what its builds share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use engine_types::{Error, Result};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use crate::content::Store;
use crate::grpc::Client;
use crate::images::{Chunks, Engine};

/// Each client's connection holds it, so it is idle when there is one owner.
pub struct Daemon {
    pub(crate) client: Client,
    engine: Box<dyn Engine>,
    /// One for all builds under way: BuildKit runs a step that two builds share once, with the session of either.
    store: Mutex<Weak<Store>>,
    /// Contexts of `POST /build` that BuildKit has not fetched yet, by the path of their URL.
    pub(crate) uploads: Mutex<BTreeMap<String, Chunks>>,
}

impl Daemon {
    pub async fn new(socket: UnixStream, engine: Box<dyn Engine>) -> Result<Arc<Self>> {
        let connected = Client::new(Box::new(socket)).await;
        let (client, connection) =
            connected.map_err(|error| Error::system(format!("connect to buildkitd: {error}")))?;
        boxed::spawn(connection);
        Ok(Arc::new(Self {
            client,
            engine,
            store: Mutex::default(),
            uploads: Mutex::default(),
        }))
    }

    pub(crate) async fn store(&self) -> Arc<Store> {
        let mut shared = self.store.lock().await;
        if let Some(store) = shared.upgrade() {
            return store;
        }
        let store = Arc::new(Store::new(self.engine.images().await));
        *shared = Arc::downgrade(&store);
        store
    }
}
