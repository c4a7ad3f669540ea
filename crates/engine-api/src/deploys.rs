//! Remembers what the docker CLI has deployed on one connection.
//!
//! The CLI waits for a service by inspecting it, and fails only on a paused update. So a failed deploy is shown as paused on that
//! connection alone. Other clients, and the next command, see what is stored.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use parking_lot::Mutex;
use swarm_node::Deploy;

/// A proxy may keep a connection for ever. A stack has fewer services.
const MAX_DEPLOYS: usize = 4096;

/// An extension of each request. It is empty for other clients than the CLI.
#[derive(Clone, Default)]
pub struct Deploys(Arc<Mutex<BTreeMap<String, Deploy>>>);

impl<S: Send + Sync> FromRequestParts<S> for Deploys {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let agent = parts.headers.get(header::USER_AGENT);
        let is_cli = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Docker-Client/"));
        let own = parts.extensions.get::<Self>().filter(|_| is_cli);
        Ok(own.cloned().unwrap_or_default())
    }
}

impl Deploys {
    pub fn add(&self, service_id: &str, is_rollback: bool) {
        let mut all = self.0.lock();
        if all.len() == MAX_DEPLOYS {
            all.pop_first();
        }
        let sent = SystemTime::now();
        all.insert(service_id.to_owned(), Deploy { sent, is_rollback });
    }

    pub fn get(&self, service_id: &str) -> Option<Deploy> {
        self.0.lock().get(service_id).copied()
    }
}
