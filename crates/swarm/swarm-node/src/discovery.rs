//! Forms a swarm through a key-value store: the master leaves an invitation there, with which the other hosts join as workers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use engine_types::swarm::{InitRequest, JoinRequest};
use kv::{Expected, Store};
use serde::{Deserialize, Serialize};

use crate::node::Cluster;

const KEY: &str = "pontoon/discovery";
const LISTEN: &str = "0.0.0.0:2377";
const PERIOD: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    pub location: kv::Location,
    pub options: kv::Options,
    /// An address or an interface. Empty if the swarm is to choose.
    pub advertise: String,
    pub is_master: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Invitation {
    swarm: String,
    managers: Vec<String>,
    worker_token: String,
}

impl disk::json::Record for Invitation {
    const FORMAT: u32 = 1;
}

pub fn start(settings: Discovery, cluster: Cluster) -> Result<()> {
    let store =
        kv::open(&settings.location, &settings.options).context("cannot use --swarm-discovery")?;
    boxed::spawn(async move {
        let mut was_member = false;
        let mut last_problem = None;
        loop {
            // After `docker swarm leave`, a host stays out until its daemon restarts.
            was_member |= cluster.has_membership();
            let done = match (settings.is_master, was_member) {
                (false, true) => return,
                (false, false) => join(&settings, &*store, &cluster).await,
                (true, false) => init(&settings, &*store, &cluster).await,
                (true, true) => invite(&*store, &cluster).await,
            };
            let problem = done.err().map(|error| format!("{error:#}"));
            if problem.is_some() && problem != last_problem {
                tracing::warn!(store = %settings.location, error = problem, "swarm discovery failed: trying again");
            }
            last_problem = problem;
            was_member |= cluster.has_membership();
            tokio::time::sleep(PERIOD).await;
        }
    });
    Ok(())
}

fn decode(entry: &kv::Entry) -> Result<Invitation> {
    disk::json::decode(&entry.value).with_context(|| format!("cannot read the key {KEY}"))
}

async fn join(settings: &Discovery, store: &dyn Store, cluster: &Cluster) -> Result<()> {
    let invitation = decode(
        &store
            .get(KEY)
            .await?
            .context("no host with --swarm-master has used the store yet")?,
    )?;
    let request = JoinRequest {
        listen_addr: LISTEN.into(),
        advertise_addr: settings.advertise.clone(),
        remote_addrs: Some(invitation.managers),
        join_token: invitation.worker_token,
        ..JoinRequest::default()
    };
    Ok(cluster.join(request).await?)
}

fn other_swarm() -> String {
    format!(
        "the store names another swarm: leave out --swarm-master, or delete the key {KEY} if that swarm is gone"
    )
}

async fn init(settings: &Discovery, store: &dyn Store, cluster: &Cluster) -> Result<()> {
    ensure!(store.get(KEY).await?.is_none(), other_swarm());
    let request = InitRequest {
        listen_addr: LISTEN.into(),
        advertise_addr: settings.advertise.clone(),
        ..InitRequest::default()
    };
    cluster.init(request).await?;
    invite(store, cluster).await
}

async fn invite(store: &dyn Store, cluster: &Cluster) -> Result<()> {
    let swarm = cluster.inspect().await?;
    let mut managers = Vec::from_iter(
        cluster
            .info()
            .await
            .remote_managers
            .into_iter()
            .flatten()
            .map(|manager| manager.addr),
    );
    managers.sort();
    let invitation = Invitation {
        swarm: swarm.cluster_info.id,
        managers,
        worker_token: swarm.join_tokens.worker,
    };
    let stored = store.get(KEY).await?;
    let mut expected = Expected::Absent;
    if let Some(entry) = &stored {
        let former = decode(entry)?;
        ensure!(former.swarm == invitation.swarm, other_swarm());
        if former == invitation {
            return Ok(());
        }
        expected = Expected::Version(entry.version);
    }
    let value = disk::json::encode(&invitation, stored.as_ref().map(|entry| &entry.value[..]))?;
    store.put(KEY, &value, expected, None).await?;
    Ok(())
}
