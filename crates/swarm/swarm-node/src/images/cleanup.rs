//! Removes the images that this node has fetched for tasks, once no task and no rollback needs them.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine::toolkit::ImageStore;
use parking_lot::Mutex;
use swarm::images::image_of;
use swarm::labels::ROLLBACK_IMAGE;
use swarm_wire::pb;

/// An image has to be unused at two looks in a row, so that one which has just arrived gets its container.
const INTERVAL: Duration = Duration::from_secs(10);

/// The names or ids of the images that this node's tasks run, or would roll back to.
#[derive(Default)]
pub struct Needed(Mutex<Vec<Weak<[String]>>>);

impl Needed {
    /// Keeps a task's images for as long as the result lives.
    pub fn keep(&self, task: &pb::Task) -> Arc<[String]> {
        let labels = task.annotations.as_ref().map(|own| &own.labels);
        let previous = labels
            .and_then(|labels| labels.get(ROLLBACK_IMAGE))
            .cloned();
        let images = Arc::from_iter(image_of(task.spec.as_ref()).into_iter().chain(previous));
        self.0.lock().push(Arc::downgrade(&images));
        images
    }

    fn names(&self) -> BTreeSet<String> {
        let mut all = self.0.lock();
        all.retain(|images| images.strong_count() > 0);
        let images = all.iter().filter_map(Weak::upgrade);
        images.flat_map(|images| images.to_vec()).collect()
    }
}

/// `knows_needs` is false while tasks or services may be unknown here, as without a manager.
pub async fn remove_unused(store: ImageStore, needed: Arc<Needed>, knows_needs: impl Fn() -> bool) {
    let mut before = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let names = needed.names();
        if !knows_needs() {
            before.clear();
            continue;
        }
        let mut unused = store.unused_fetched();
        for id in names.iter().flat_map(|name| store.find(name)) {
            unused.remove(&id);
        }
        for id in unused.intersection(&before) {
            match store.remove_fetched(id).await {
                Ok(()) => tracing::info!(image = id, "removed an image that no task needs"),
                Err(error) => tracing::debug!(image = id, %error, "cannot remove an unused image"),
            }
        }
        before = unused;
    }
}
