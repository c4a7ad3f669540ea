//! Leases in Kubernetes: keeps this host's in the annotations of its node, and reports those of the others.
//!
//! It lists the nodes page by page, then watches them. After any error, `410 Gone` among them, it lists them again.

pub mod api;
mod client;
mod kubeconfig;
pub mod node;
pub mod others;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use retry::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use self::api::{Api, Event};
use self::node::{Node, Prefix};
use self::others::Others;
use crate::config::NetworkConfig;
use crate::error::Error;
use crate::interfaces::{InterfaceRules, Interfaces, why_wrong};
use crate::lease::{Attributes, Leases, Subnets};
use crate::rows::{PublicAddresses, Site};
use crate::state::AgentState;
use crate::underlay::Underlay;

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
    /// This host's node, as it was at the start.
    node: Box<Node>,
    pub config: NetworkConfig,
    pub subnets: Subnets,
}

impl KubernetesSettings {
    async fn api(&self) -> api::Result<Api> {
        Api::new(self.kubeconfig.as_deref(), self.url.as_deref()).await
    }
}

impl Kubernetes {
    /// Waits until this host's node has subnets.
    pub async fn join(
        settings: &KubernetesSettings,
        flags: PublicAddresses,
        state: &AgentState,
    ) -> Result<Self, Error> {
        let prefix = Prefix::new(&settings.annotation_prefix).map_err(Error::Kubernetes)?;
        let unusable = |why: String| {
            Error::Kubernetes(format!("cannot use {}: {why}", settings.net_conf.display()))
        };
        let text =
            disk::read_text(&settings.net_conf).map_err(|error| unusable(error.to_string()))?;
        let config = NetworkConfig::parse_for_kubernetes(&text)
            .map_err(|error| unusable(error.to_string()))?;
        config.families().for_each(check_bridge_netfilter);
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
            Ok((node.subnets(&config)?, Box::new(node)))
        };
        let (subnets, node) = loop {
            match attempt().await {
                Ok(found) => break found,
                Err(reason) => state.set_waiting(Some(reason)),
            }
            sleep(PACE).await;
        };
        info!(node = node.metadata.name, %subnets, "subnet assigned by Kubernetes");
        Ok(Self {
            settings: settings.clone(),
            prefix,
            flags,
            node,
            config,
            subnets,
        })
    }

    /// Reads this host's node again, because an administrator may have corrected its annotations.
    pub async fn refresh(&mut self) {
        if let Ok(api) = self.settings.api().await
            && let Ok(node) = api.node(&self.node.metadata.name).await
        {
            *self.node = node;
        }
    }

    /// Chooses the interface as flanneld does, or by the node's InternalIP where that would be wrong.
    pub async fn choose_underlay(
        &self,
        interfaces: &Interfaces,
        rules: &InterfaceRules,
    ) -> api::Result<(Underlay, PublicAddresses)> {
        let public = self.node.public(&self.prefix, self.flags)?;
        let usual = interfaces
            .choose(rules, public)
            .map_err(|error| error.to_string());
        if !rules.is_chosen()
            && public == PublicAddresses::default()
            && let Some(internal) = interfaces.having(&self.node.internal_ips(&self.config))
        {
            let reason = match &usual {
                Ok(usual) if usual.sources() == internal.sources() => None,
                Ok(usual) => {
                    let leases = self.other_leases().await?.into_values().flatten();
                    let others = leases
                        .flat_map(|lease| [false, true].map(|v6| lease.attributes.public(v6)));
                    why_wrong(usual, &internal, &Vec::from_iter(others.flatten()))
                }
                Err(_) => Some("no interface has a default route and usable addresses".into()),
            };
            if let Some(reason) = reason {
                warn!(interface = internal.link, addresses = ?internal.sources(), "using the node's InternalIP: {reason}");
                return Ok((internal, public));
            }
        }
        Ok((usual?, public))
    }

    /// Returns what this host's node said at the start.
    pub fn announced(&self) -> Option<Attributes> {
        Some(
            self.node
                .lease(&self.prefix, &self.config)?
                .ok()?
                .attributes
                .clone(),
        )
    }

    pub async fn other_leases(&self) -> api::Result<Leases> {
        let (others, ..) = self.list(&self.settings.api().await?).await?;
        Ok(others.leases())
    }

    /// Returns the other nodes, this host's, and the version of the list.
    async fn list(&self, api: &Api) -> api::Result<(Others, Option<Node>, String)> {
        let mut others = Others::default();
        let mut own = None;
        let mut next = String::new();
        loop {
            let page = api.page(&next).await?;
            for node in page.items {
                let metadata = &node.metadata;
                if metadata.name == self.node.metadata.name {
                    own = Some(node);
                } else {
                    others.set(
                        &metadata.name,
                        metadata.creation_timestamp,
                        node.lease(&self.prefix, &self.config),
                    );
                }
            }
            next = page.metadata.r#continue;
            if next.is_empty() {
                return Ok((others, own, page.metadata.resource_version));
            }
        }
    }

    /// Returns only if this host's node has got other subnets.
    pub async fn follow(
        self,
        state: &AgentState,
        mut sites: watch::Receiver<Arc<Site>>,
        leases: watch::Sender<Option<Leases>>,
        public: &watch::Sender<PublicAddresses>,
    ) -> Result<!, Error> {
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

/// flanneld ends without the module. The routes are of use even so.
fn check_bridge_netfilter(v6: bool) {
    let key = if v6 {
        "bridge-nf-call-ip6tables"
    } else {
        "bridge-nf-call-iptables"
    };
    let value = std::fs::read_to_string(format!("/proc/sys/net/bridge/{key}"));
    if !value.is_ok_and(|value| value.trim() == "1") {
        warn!(
            "pods cannot reach a service whose pod is on their node: modprobe br_netfilter, and set net.bridge.{key} to 1"
        );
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
    async fn run(&mut self, site: &Site) -> Result<!, End> {
        let Kubernetes {
            settings,
            node: own,
            prefix,
            config,
            ..
        } = self.cluster;
        // Anew each time: the token in a file may have been replaced.
        let api = settings.api().await?;
        let (mut others, own_node, mut version) = self.cluster.list(&api).await?;
        // The leases make the agent ready, so the annotations come first.
        self.keep_own(&api, own_node, site).await?;
        self.leases.send_replace(Some(others.leases()));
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
                if metadata.name == own.metadata.name {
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
            config,
            subnets,
            ..
        } = self.cluster;
        let wanted = node
            .ok_or(NO_NODE.to_owned())
            .and_then(|node| Ok((node.subnets(config)?, node.public(prefix, *flags)?, node)));
        self.state.set_waiting(wanted.as_ref().err().cloned());
        let Ok((assigned, public, node)) = wanted else {
            return Ok(());
        };
        if assigned != *subnets {
            return Err(End::Fatal(Error::Reassigned(assigned, *subnets)));
        }
        let name = &node.metadata.name;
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
