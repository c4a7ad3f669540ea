//! The sandboxes of a host whose containers are Docker's.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::Result;
use policy::Labels;

use super::Controller;
use super::connect::ConnectRequest;
use super::transition::{TransitionScope, transition};
use crate::model::{ANCHOR_SANDBOX, Knowledge, Role, SandboxSpec};

/// A running container's names, labels and other networks, as Docker reports them.
pub struct Description {
    pub name: String,
    /// `None` if they are known already.
    pub labels: Option<Labels>,
    /// DNS names by the network's id.
    pub names: BTreeMap<String, Vec<String>>,
    pub known: Knowledge,
}

impl Controller {
    /// Returns how much is known about each borrowed sandbox.
    pub fn borrowed(&self) -> BTreeMap<String, Knowledge> {
        let state = self.0.state();
        let known = state
            .sandboxes
            .iter()
            .filter_map(|(id, sandbox)| match &sandbox.spec.role {
                Role::Borrowed { known, .. } => Some((id.clone(), known.clone())),
                _ => None,
            });
        known.collect()
    }

    /// Applies a container's policy, and publishes its names.
    pub async fn describe(&self, container: &str, mut description: Description) -> Result<()> {
        let context = &self.0;
        let _lock = context.lock_sandbox(container).await;
        let former = context.state().sandbox(container)?.clone();
        let mut sandbox = former.clone();
        sandbox.active = description.known != Knowledge::Refused;
        sandbox.spec.container_name = description.name;
        if let Some(labels) = description.labels {
            sandbox.spec.labels = labels;
        }
        if let Role::Borrowed { known, .. } = &mut sandbox.spec.role {
            *known = description.known;
        }
        for endpoint in &mut sandbox.endpoints {
            if let Some(names) = description.names.remove(&endpoint.network) {
                endpoint.names = names;
            }
        }
        if sandbox == former {
            return Ok(());
        }
        let networks = former.endpoints.into_iter().map(|e| e.network).collect();
        let scope = TransitionScope {
            container,
            networks,
            force: false,
        };
        transition(context, scope, |_, _| Ok(Some(sandbox))).await
    }

    /// Has an [anchor](Role::Anchor) on these networks, and on no others. Continues after errors and returns the first.
    pub async fn set_anchors(&self, networks: BTreeSet<String>) -> Result<()> {
        let _lock = self.0.lock_sandbox(ANCHOR_SANDBOX).await;
        let is_unwanted = |id: &&String| {
            id.strip_prefix(ANCHOR_SANDBOX)
                .is_some_and(|network| !networks.contains(network))
        };
        let unwanted = Vec::from_iter(self.0.state().sandboxes.keys().filter(is_unwanted).cloned());
        let mut errors = Vec::new();
        for id in unwanted {
            errors.extend(self.sandbox_remove(&id).await);
        }
        for network in networks {
            errors.extend(self.add_anchor(network).await.err());
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    async fn add_anchor(&self, network: String) -> Result<()> {
        let id = format!("{ANCHOR_SANDBOX}{network}");
        if self.sandbox(&id).is_none() {
            let spec = SandboxSpec {
                container_id: id.clone(),
                role: Role::Anchor,
                ..SandboxSpec::default()
            };
            self.sandbox_create(spec).await?;
        }
        if self.endpoints(&id).is_empty() {
            self.connect(
                &id,
                ConnectRequest {
                    network,
                    ..ConnectRequest::default()
                },
            )
            .await?;
        }
        Ok(())
    }
}
