//! The parts that the tasks of all networks share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use raft_store::Store;
use tokio::sync::{mpsc, watch};

use crate::allocator::Answer;
use crate::leader::background::Background;
use crate::pass::Pass;
use crate::plugins::{Failure, NetworkPlugins};

/// With a network's id, it names the record that has the IPAM plugin's id for each subnet. It outlasts the network until
/// the plugin has released the pools.
pub const POOLS: &str = "pools/";
/// The entry of that record with the plugin's name.
pub const PLUGIN: &str = "plugin";

/// The last failure of each network, by id.
pub type Problems = BTreeMap<String, String>;

pub struct Context {
    pub store: Store,
    pub background: Background,
    pub plugins: Arc<dyn NetworkPlugins>,
    pub excluded: Vec<IpNet>,
    pub problems: watch::Sender<Problems>,
    pub answers: mpsc::UnboundedSender<Answer>,
}

impl Context {
    /// Gives up a call to a plugin when the leader stops.
    pub async fn call<T>(
        &self,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let answer = self.background.until_stopping(call).await;
        answer.unwrap_or_else(|| Err(Failure::new("this manager no longer leads")))
    }

    /// Returns false if the leader stops.
    pub async fn pause(&self, time: Duration) -> bool {
        let slept = self.background.until_stopping(tokio::time::sleep(time));
        slept.await.is_some()
    }

    pub async fn write<T>(
        &self,
        change: impl FnOnce(&mut Pass) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.store
            .update(|tx| Pass::once(tx, SystemTime::now(), change))
            .await
    }
}

impl From<raft_store::Error> for Failure {
    fn from(error: raft_store::Error) -> Self {
        Self::new(error)
    }
}

/// Turns a refusal into success, where it means that the plugin has done the job before.
pub fn accept_refusal<T>(result: Result<T, Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.is_refusal => {
            tracing::debug!(error = failure.message, "ignored a plugin's refusal");
            Ok(())
        }
        result => result.map(drop),
    }
}
