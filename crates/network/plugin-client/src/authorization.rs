//! Authorization plugins, which have to allow each request to the API and its response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use engine_types::{Base64, Error, Result};
use serde::{Deserialize, Serialize};

use crate::{Plugins, State};

/// The plugins that are asked, in this order.
#[derive(Clone)]
pub struct Authorization {
    plugins: Arc<Plugins>,
    asked: Arc<ArcSwap<Vec<Asked>>>,
}

struct Asked {
    name: String,
    is_managed: bool,
}

/// Which of the two questions a plugin is asked.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Request,
    Response,
}

/// A request, and later its response, as plugins read them.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Exchange {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(skip_serializing_if = "str::is_empty", rename = "UserAuthNMethod")]
    pub authentication: &'static str,
    pub request_method: String,
    pub request_uri: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_body: Option<Base64>,
    pub request_headers: BTreeMap<String, String>,
    /// PEM.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_peer_certificates: Vec<Base64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status_code: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_body: Option<Base64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Decision {
    allow: bool,
    #[serde(deserialize_with = "engine_types::null_default")]
    msg: String,
}

impl Authorization {
    /// Fails if a plugin is missing or is for something else.
    pub async fn new(plugins: Arc<Plugins>, names: Vec<String>) -> Result<Self> {
        let authorization = Self {
            plugins,
            asked: Arc::default(),
        };
        authorization.replace(names).await?;
        Ok(authorization)
    }

    /// Asks these plugins from now on. After an error, it still asks the former ones.
    pub async fn replace(&self, names: Vec<String>) -> Result<()> {
        let mut seen = BTreeSet::new();
        let names: Vec<_> = names
            .into_iter()
            .filter(|n| seen.insert(n.clone()))
            .collect();
        let mut asked = Vec::new();
        for name in names {
            self.plugins.authorization(&name).await?;
            let is_managed = self.plugins.managed(&name).is_some();
            asked.push(Asked { name, is_managed });
        }
        self.asked.store(asked.into());
        Ok(())
    }

    pub fn is_enabled(&self) -> bool {
        !self.asked.load().is_empty()
    }

    /// The plugins' names, each with whether it is asked at the moment.
    pub fn plugins(&self) -> Vec<(String, bool)> {
        let asked = self.asked.load();
        asked
            .iter()
            .map(|plugin| (plugin.name.clone(), !self.is_off(plugin)))
            .collect()
    }

    /// Whether a user has disabled or removed a managed plugin, which the plugin itself had to allow.
    fn is_off(&self, plugin: &Asked) -> bool {
        let managed = self.plugins.managed(&plugin.name);
        plugin.is_managed && managed.is_none_or(|managed| managed.state == State::Disabled)
    }

    /// Succeeds if all plugins allow it. A plugin that cannot be asked allows nothing.
    pub async fn check(&self, step: Step, exchange: &Exchange) -> Result<()> {
        let method = match step {
            Step::Request => "AuthZPlugin.AuthZReq",
            Step::Response => "AuthZPlugin.AuthZRes",
        };
        for plugin in self.asked.load_full().iter() {
            if self.is_off(plugin) {
                continue;
            }
            let name = &self.plugins.full_name(&plugin.name);
            let failed = |error: Error| error.context(format!("plugin {name} failed with error"));
            let client = self.plugins.authorization(name).await.map_err(failed)?;
            let decision = client.call::<Decision>(method, exchange).await;
            let Decision { allow, msg } = decision.map_err(|e| failed(e.into()))?;
            if !allow {
                return Err(Error::forbidden(format!(
                    "authorization denied by plugin {name}: {}",
                    crate::wire::readable(&msg)
                )));
            }
        }
        Ok(())
    }
}
