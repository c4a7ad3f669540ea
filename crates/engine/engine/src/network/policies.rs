//! Checks and lists containers' policies. Only the engine knows which labels are an image's.

use std::collections::BTreeMap;

use engine_types::{Result, own_labels};
use policy::Inventory;

use crate::engine::Engine;
use crate::model::record::Record;

impl Engine {
    /// Refuses a new container whose labels look like a policy or a setting and are none. Returns warnings.
    pub(crate) async fn check_policy_labels(
        &self,
        name: &str,
        record: &Record,
    ) -> Result<Vec<String>> {
        let networks = &self.inner.networks;
        let mut labels = record.own_labels();
        labels.extend(networks.service_labels(name));
        let mut has_rules = false;
        // A worker learns the options of a swarm's network only when the container starts.
        let mut is_unknown = false;
        if policy::enforces_nothing(&labels) {
            for network in record.networks.keys() {
                match networks.inspect(network, false, "").await {
                    Ok(found) => has_rules |= found.options.iter().any(policy::has_rules),
                    Err(_) => is_unknown = true,
                }
            }
        }
        let mistakes = |has_rules| policy::label_mistakes(&labels, &record.image_labels, has_rules);
        let certain = mistakes(has_rules || is_unknown);
        if record.managed {
            // The task's service exists already, and has to keep working.
            for mistake in certain {
                tracing::warn!(name, "mistake in a policy: {mistake}");
            }
        } else {
            policy::refuse(&certain)?;
            own_labels::check(labels.keys(), &BTreeMap::new())?;
        }
        Ok(mistakes(has_rules))
    }

    /// Returns the running containers with their policies.
    pub fn policy_inventory(&self) -> Inventory {
        let containers = self.inner.containers.all();
        let image_keys = containers.iter().map(|container| {
            let keys = container.with(|record| record.image_labels.clone());
            (container.id.clone(), keys)
        });
        self.inner.networks.policy_inventory(image_keys.collect())
    }

    /// Logs the mistakes of running containers, which an earlier release may have accepted.
    pub(crate) fn log_policy_mistakes(&self) {
        for policy in self.policy_inventory().policies() {
            for mistake in &policy.warnings {
                tracing::warn!(
                    name = policy.name,
                    network = policy.network,
                    "mistake in a policy: {mistake}"
                );
            }
        }
    }

    /// Returns the keys of an image's labels; none if this host does not have the image.
    pub fn image_label_keys(&self, image: &str) -> Vec<String> {
        let labels = || {
            self.inner
                .images
                .find(image)
                .ok()?
                .parsed()
                .ok()?
                .config?
                .labels
        };
        labels().unwrap_or_default().into_keys().collect()
    }
}
