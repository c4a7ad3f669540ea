//! Gives `placement` the managers' store, and writes its index there.

use std::collections::BTreeSet;

use engine_types::Result;
use parking_lot::MutexGuard;
use placement::index::{Holdings, Index};
use placement::{Planner, Usage};
use swarm::records;

use crate::node::Cluster;

impl Cluster {
    /// Needs no quorum.
    pub fn planner(&self, wanted: Usage) -> Result<Planner> {
        Planner::new(self.manager()?.view(), wanted)
    }

    /// Needs no quorum.
    pub fn index(&self) -> Result<Index> {
        let outdated = self.outdated_in_index().clone();
        Ok(Index {
            state: self.manager()?.view(),
            outdated,
        })
    }

    pub(crate) fn outdated_in_index(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.node.outdated_in_index.lock()
    }

    /// Stores what a node holds. It reads the record before it awaits `holdings`, and fails
    /// if another has been stored since. So an older listing never replaces a newer one.
    pub(crate) async fn update_index(
        &self,
        node_id: &str,
        holdings: impl Future<Output = Result<Holdings>>,
    ) -> Result<()> {
        let view = self.manager()?.view();
        let name = records::of_node(node_id);
        let stored = records::read(&view, &name);
        let entries = holdings.await?.entries(stored, view.version);
        if stored != Some(&entries) {
            self.outdated_in_index().insert(node_id.to_owned());
            let written = self.write_record(&view, &name, entries).await;
            // Waits until this manager's replica has that record, or the one that came first.
            self.view().await?;
            written?;
        }
        self.outdated_in_index().remove(node_id);
        Ok(())
    }
}
