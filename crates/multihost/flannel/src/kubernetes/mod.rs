//! Leases in Kubernetes: keeps this host's in the annotations of its node, and reports those of the others.
//!
//! It lists the nodes page by page, then watches them. After any error, `410 Gone` among them, it lists them again.

pub mod api;
pub mod node;
pub mod others;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use retry::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use self::api::{Api, Event};
use self::node::{Node, Prefix};
use self::others::Others;
use crate::config::NetworkConfig;
use crate::error::Error;
use crate::lease::{Leases, Subnets};
use crate::rows::{PublicAddresses, Site};
use crate::state::AgentState;

/// The pauses after errors. Their jitter keeps all nodes from listing at once.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// The least time between two patches, or two watches: another program may keep undoing them.
const PACE: Duration = Duration::from_secs(1);
/// Why there is nothing to annotate.
const NO_NODE: &str = "this host's node is not in the cluster";

#[derive(Clone)]
pub struct KubernetesSettings {
    pub kubeconfig: Option<PathBuf>,
    pub url: Option<String>,
    pub annotation_prefix: String,
    /// The file with the network configuration.
    pub net_conf: PathBuf,
    /// Whether to set the node's condition `NetworkUnavailable` to false.
    pub set_condition: bool,
}

pub struct Kubernetes {
    settings: KubernetesSettings,
    prefix: Prefix,
    flags: PublicAddresses,
    name: String,
    pub config: NetworkConfig,
    pub subnets: Subnets,
}

impl KubernetesSettings {
    async fn api(&self) -> api::Result<Api> {
        Api::new(self.kubeconfig.as_deref(), self.url.as_deref()).await
    }
}

impl Kubernetes {
    /// Waits until this host's node has subnets. Also returns its public addresses.
    pub async fn join(
        settings: &KubernetesSettings,
        flags: PublicAddresses,
        state: &AgentState,
    ) -> Result<(Self, PublicAddresses), Error> {
        let prefix = Prefix::new(&settings.annotation_prefix).map_err(Error::Kubernetes)?;
        let unusable = |why: String| {
            Error::Kubernetes(format!("cannot use {}: {why}", settings.net_conf.display()))
        };
        let text =
            disk::read_text(&settings.net_conf).map_err(|error| unusable(error.to_string()))?;
        let config = NetworkConfig::parse(&text).map_err(|error| unusable(error.to_string()))?;
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let name = match ["NODE_NAME", "POD_NAMESPACE", "POD_NAME"].map(variable) {
            [Some(node), ..] => Ok(node),
            [_, Some(namespace), Some(pod)] => Err((namespace, pod)),
            _ => {
                return Err(Error::Kubernetes(
                    "this host's node is unknown: set NODE_NAME, or POD_NAME and POD_NAMESPACE"
                        .into(),
                ));
            }
        };
        settings.api().await.map_err(Error::Kubernetes)?;
        let attempt = async || {
            let api = settings.api().await?;
            let name = match &name {
                Ok(name) => name.clone(),
                Err((namespace, pod)) => api.node_of_pod(namespace, pod).await?,
            };
            let node = api.node(&name).await?;
            Ok((name, node.subnets(&config)?, node.public(&prefix, flags)?))
        };
        let (name, subnets, public) = loop {
            match attempt().await {
                Ok(found) => break found,
                Err(reason) => state.set_waiting(Some(reason)),
            }
            sleep(PACE).await;
        };
        info!(node = name, %subnets, "subnet assigned by Kubernetes");
        let settings = settings.clone();
        Ok((
            Self {
                settings,
                prefix,
                flags,
                name,
                config,
                subnets,
            },
            public,
        ))
    }

    /// Returns only if this host's node has got other subnets.
    pub async fn follow(
        self,
        state: &AgentState,
        mut sites: watch::Receiver<Arc<Site>>,
        leases: watch::Sender<Option<Leases>>,
        public: &watch::Sender<PublicAddresses>,
    ) -> Result<Infallible, Error> {
        let mut session = Session {
            cluster: &self,
            state,
            leases,
            public,
            backoff: BACKOFF,
            condition_set_for: String::new(),
            patched: Instant::now() - PACE,
        };
        loop {
            let site = sites.borrow_and_update().clone();
            let Err(end) = tokio::select! {
                end = session.run(&site) => end,
                // The connections from a former address are dead.
                Ok(()) = sites.changed() => continue,
            };
            match end {
                End::Fatal(error) => return Err(error),
                End::Interrupted(reason) => state.set_waiting(Some(reason)),
            }
            sleep(session.backoff.pause()).await;
        }
    }
}

enum End {
    Fatal(Error),
    Interrupted(String),
}

impl From<String> for End {
    fn from(reason: String) -> Self {
        Self::Interrupted(reason)
    }
}

struct Session<'a> {
    cluster: &'a Kubernetes,
    state: &'a AgentState,
    leases: watch::Sender<Option<Leases>>,
    public: &'a watch::Sender<PublicAddresses>,
    backoff: Backoff,
    /// The uid of the node. The condition is set once, because a cloud's route controller sets it too.
    condition_set_for: String,
    patched: Instant,
}

impl Session<'_> {
    async fn run(&mut self, site: &Site) -> Result<Infallible, End> {
        let Kubernetes {
            settings,
            name: own,
            prefix,
            config,
            ..
        } = self.cluster;
        // Anew each time: the token in a file may have been replaced.
        let api = settings.api().await?;
        let (mut others, mut next, mut own_node) = (Others::default(), String::new(), None);
        let mut version = loop {
            let page = api.page(&next).await?;
            for node in page.items {
                let metadata = &node.metadata;
                match metadata.name == *own {
                    true => own_node = Some(node),
                    false => drop(others.set(
                        &metadata.name,
                        metadata.creation_timestamp,
                        node.lease(prefix, config),
                    )),
                }
            }
            next = page.metadata.r#continue;
            if next.is_empty() {
                break page.metadata.resource_version;
            }
        };
        self.leases.send_replace(Some(others.leases()));
        self.keep_own(&api, own_node, site).await?;
        loop {
            let started = Instant::now();
            let mut watch = api.watch(&version).await?;
            while let Some(event) = watch.next().await? {
                let (node, exists) = match event {
                    Event::Added(node) | Event::Modified(node) | Event::Bookmark(node) => {
                        (node, true)
                    }
                    Event::Deleted(node) => (node, false),
                    Event::Error { code, message } => {
                        return Err(api::refusal(code, &message).into());
                    }
                };
                self.backoff.reset();
                let metadata = &node.metadata;
                version.clone_from(&metadata.resource_version);
                if metadata.name == *own {
                    self.keep_own(&api, exists.then_some(node), site).await?;
                } else {
                    let lease = node.lease(prefix, config).filter(|_| exists);
                    if others.set(&metadata.name, metadata.creation_timestamp, lease) {
                        self.leases.send_replace(Some(others.leases()));
                    }
                }
            }
            sleep_until(started + PACE).await;
        }
    }

    /// Compares this host's node with what it should say, and patches it.
    async fn keep_own(&mut self, api: &Api, node: Option<Node>, site: &Site) -> Result<(), End> {
        let Kubernetes {
            settings,
            prefix,
            flags,
            name,
            config,
            subnets,
        } = self.cluster;
        let wanted = node
            .ok_or(NO_NODE.to_owned())
            .and_then(|node| Ok((node.subnets(config)?, node.public(prefix, *flags)?, node)));
        self.state.set_waiting(wanted.as_ref().err().cloned());
        let Ok((assigned, public, node)) = wanted else {
            return Ok(());
        };
        if assigned != *subnets {
            return Err(End::Fatal(Error::Kubernetes(format!(
                "node {name} has the subnet {assigned} now, and no longer {subnets}: start again, delete the bridge cni0, and replace this node's pods"
            ))));
        }
        self.public.send_replace(public);
        let set_condition = settings.set_condition && self.condition_set_for != node.metadata.uid;
        // With other public addresses, a new site follows.
        if public == site.local.public {
            if let Some(patch) = node.patch(prefix, &site.attributes, set_condition) {
                sleep_until(self.patched + PACE).await;
                self.patched = Instant::now();
                api.patch(name, patch).await?;
                info!(node = name, "node annotated");
            }
            self.condition_set_for = node.metadata.uid;
        }
        Ok(())
    }
}
