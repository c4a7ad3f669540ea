//! Copies the present and previous images of all services to this manager, so that they outlast
//! the manager that built them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_store::Objects;
use retry::Backoff;
use swarm::images::pins_of_services;
use swarm::manager::Manager;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::fetch::Fetcher;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// `manager` returns this node's manager while it has one.
pub async fn replicate(fetcher: Arc<Fetcher>, manager: impl Fn() -> Option<Manager>) {
    let mut copies = BTreeMap::<String, AbortOnDropHandle<()>>::new();
    let mut services = Objects::default();
    let mut ids = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        let view = manager().map_or_default(|manager| manager.view());
        if !view.services.is_same(&services) {
            ids = pins_of_services(&view).map(|(_, pin)| pin.id).collect();
            services = view.services;
        }
        let missing: BTreeSet<_> = ids.iter().filter(|id| !fetcher.has(id)).cloned().collect();
        copies.retain(|id, copy| missing.contains(id) && !copy.is_finished());
        for id in missing {
            let start = || AbortOnDropHandle::new(boxed::spawn(copy(fetcher.clone(), id.clone())));
            copies.entry(id.clone()).or_insert_with(start);
        }
    }
}

async fn copy(fetcher: Arc<Fetcher>, id: String) {
    let mut backoff = RETRY;
    loop {
        let Err(error) = fetcher.fetch(&id).wait().await else {
            return;
        };
        warn!(image = id, %error, "failed to copy a service's image to this manager: trying again");
        sleep(backoff.pause()).await;
    }
}
