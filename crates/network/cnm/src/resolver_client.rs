//! The controller's access to the containers' resolvers, with its lock.

use std::sync::Arc;

use engine_types::Result;
use tokio::sync::{Mutex, MutexGuard};

use crate::config::Config;
use crate::resolv_conf::{Overrides, parse_servers};
use crate::resolvers::Resolvers;

pub(crate) struct ResolverClient {
    /// The daemon's own settings for `resolv.conf`.
    pub overrides: Overrides,
    process: Option<Mutex<Arc<dyn Resolvers>>>,
}

impl ResolverClient {
    pub fn new(config: &Config) -> Result<Self> {
        Ok(Self {
            overrides: Overrides {
                nameservers: parse_servers(&config.dns)?,
                search: config.dns_search.clone(),
                options: config.dns_options.clone(),
            },
            process: config.resolvers.clone().map(Mutex::new),
        })
    }

    /// Locks the resolvers' process, if this host has one. The caller reads and sends the names
    /// under this lock, so that older names never follow newer ones.
    pub async fn lock(&self) -> Option<MutexGuard<'_, Arc<dyn Resolvers>>> {
        Some(self.process.as_ref()?.lock().await)
    }
}
