//! `docker secret` and `docker config`.

use engine_types::{Filters, Result, swarm as api};
use swarm::versions::is_earlier;

use super::lookup::{Named as _, find, matches};
use crate::node::Cluster;
use crate::{convert, errors};

impl Cluster {
    pub async fn secrets(&self, filters: &Filters) -> Result<Vec<api::Secret>> {
        filters.validate(&["name", "id", "label", "names"])?;
        let view = self.view().await?;
        Ok(view
            .secrets
            .values()
            .filter(|s| !is_earlier(s.annotations()) && matches(&***s, filters))
            .map(|s| convert::secret_json(s))
            .collect())
    }

    pub async fn secret(&self, id: &str) -> Result<api::Secret> {
        Ok(convert::secret_json(&*find(
            &self.view().await?.secrets,
            id,
        )?))
    }

    pub async fn secret_create(&self, spec: api::SecretSpec) -> Result<String> {
        let made = self
            .control()?
            .create_secret(convert::secret_spec_pb(spec))
            .await
            .map_err(errors::from_status)?;
        Ok(made.id.clone())
    }

    pub async fn secret_update(&self, id: &str, version: u64, spec: api::SecretSpec) -> Result<()> {
        let id = find(&self.view().await?.secrets, id)?.id.clone();
        let spec = convert::secret_spec_pb(spec);
        self.control()?
            .update_secret(&id, version, spec)
            .await
            .map_err(errors::from_status)?;
        Ok(())
    }

    pub async fn secret_remove(&self, id: &str) -> Result<()> {
        let id = find(&self.view().await?.secrets, id)?.id.clone();
        self.control()?
            .remove_secret(&id)
            .await
            .map_err(errors::from_status)
    }

    pub async fn configs(&self, filters: &Filters) -> Result<Vec<api::Config>> {
        filters.validate(&["name", "id", "label", "names"])?;
        let view = self.view().await?;
        Ok(view
            .configs
            .values()
            .filter(|c| !is_earlier(c.annotations()) && matches(&***c, filters))
            .map(|c| convert::config_json(c))
            .collect())
    }

    pub async fn config(&self, id: &str) -> Result<api::Config> {
        Ok(convert::config_json(&*find(
            &self.view().await?.configs,
            id,
        )?))
    }

    pub async fn config_create(&self, spec: api::ConfigSpec) -> Result<String> {
        let made = self
            .control()?
            .create_config(convert::config_spec_pb(spec))
            .await
            .map_err(errors::from_status)?;
        Ok(made.id.clone())
    }

    pub async fn config_update(&self, id: &str, version: u64, spec: api::ConfigSpec) -> Result<()> {
        let id = find(&self.view().await?.configs, id)?.id.clone();
        let spec = convert::config_spec_pb(spec);
        self.control()?
            .update_config(&id, version, spec)
            .await
            .map_err(errors::from_status)?;
        Ok(())
    }

    pub async fn config_remove(&self, id: &str) -> Result<()> {
        let id = find(&self.view().await?.configs, id)?.id.clone();
        self.control()?
            .remove_config(&id)
            .await
            .map_err(errors::from_status)
    }
}
