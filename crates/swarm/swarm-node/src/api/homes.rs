//! `pontoon swarm stay-with-volumes` and `release`.

use engine_types::{Error, Result};
use raft_store::State;
use swarm::homes;
use swarm::records::{self, Entries};

use super::lookup::find;
use crate::errors;
use crate::node::Cluster;

impl Cluster {
    pub async fn stays_with_volumes(&self) -> Result<bool> {
        Ok(homes::stays_by_default(&self.view().await?))
    }

    pub async fn set_stay_with_volumes(&self, is_on: bool) -> Result<()> {
        let view = self.view().await?;
        let mut defaults = records::read(&view, homes::DEFAULTS)
            .cloned()
            .unwrap_or_default();
        defaults.insert(homes::LABEL.into(), is_on.to_string());
        self.write_record(&view, homes::DEFAULTS, defaults).await
    }

    pub fn services_at_risk(&self) -> Result<Vec<String>> {
        Ok(homes::services_at_risk(&self.manager()?.view()))
    }

    /// Forgets the homes that the slots of `SERVICE` or `SERVICE.SLOT` are waiting for, or replaces them by the node `to`.
    pub async fn release(&self, reference: &str, to: Option<&str>) -> Result<()> {
        let view = self.view().await?;
        let (service, slot) = reference.split_once('.').unzip();
        let service = find(&view.services, service.unwrap_or(reference))?;
        let name = homes::record_name(&service);
        let mut entries = records::read(&view, &name).cloned().unwrap_or_default();
        let to = to.map(|node| find(&view.nodes, node)).transpose()?;
        let mut has_waited = false;
        for task in view.service_tasks(&service.id) {
            let number = task.slot.to_string();
            if slot.is_none_or(|slot| slot == number) && homes::is_waiting(&view, task) {
                has_waited = true;
                match &to {
                    Some(node) => entries.insert(number, node.id.clone()),
                    None => entries.remove(&number),
                };
            }
        }
        if !has_waited {
            return Err(Error::conflict(format!(
                "{reference} does not wait for a node: to move a task that runs, first drain its node or change its constraints"
            )));
        }
        self.write_record(&view, &name, entries).await
    }

    pub(super) async fn write_record(
        &self,
        view: &State,
        name: &str,
        entries: Entries,
    ) -> Result<()> {
        match self.control()?.write_record(view, name, entries).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => Err(Error::unavailable(
                "the leader runs an earlier release: upgrade all managers",
            )),
            written => written.map_err(errors::from_status),
        }
    }
}
