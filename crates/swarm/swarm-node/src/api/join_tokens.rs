//! Join tokens with a lifetime and a number of uses (`pontoon swarm token`).

use std::collections::BTreeMap;
use std::time::Duration;

use engine_types::pontoon::JoinToken;
use engine_types::{Error, Result};
use swarm::ca::LimitedToken;
use swarm_wire::pb;

use crate::node::Cluster;

impl Cluster {
    /// Makes a token with which `uses` nodes can join within `lifetime`.
    pub async fn create_join_token(
        &self,
        role: &str,
        lifetime: Duration,
        uses: u32,
    ) -> Result<JoinToken> {
        let role = match role {
            "worker" => pb::NodeRole::Worker,
            "manager" => pb::NodeRole::Manager,
            _ => {
                return Err(Error::invalid(format!(
                    "invalid role {role:?}: want worker or manager"
                )));
            }
        };
        if lifetime.is_zero() || uses == 0 {
            return Err(Error::invalid(
                "a join token needs a lifetime of at least a second, and at least one use",
            ));
        }
        let root = self.cluster_object().await?.root_ca.clone();
        let root_pem = root.unwrap_or_default().ca_cert;
        let (token, text) = self
            .change_labels(|labels| {
                Ok(LimitedToken::create(
                    labels, &root_pem, role, lifetime, uses,
                ))
            })
            .await?;
        Ok(JoinToken {
            token: Some(text),
            ..json(&token)
        })
    }

    pub async fn join_tokens(&self) -> Result<Vec<JoinToken>> {
        let labels = labels(&*self.cluster_object().await?);
        let tokens = LimitedToken::list(&labels);
        Ok(tokens
            .iter()
            .filter(|token| token.is_valid())
            .map(json)
            .collect())
    }

    pub async fn remove_join_token(&self, id: &str) -> Result<()> {
        self.change_labels(|labels| match LimitedToken::remove(labels, id) {
            true => Ok(()),
            false => Err(Error::not_found(format!("no such join token: {id}"))),
        })
        .await
    }

    async fn change_labels<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, String>) -> Result<T>,
    ) -> Result<T> {
        let cluster = self.cluster_object().await?;
        let mut spec = cluster.spec.clone().unwrap_or_default();
        let value = change(&mut spec.annotations.get_or_insert_default().labels)?;
        self.update_spec(&cluster, spec).await?;
        Ok(value)
    }
}

fn labels(cluster: &pb::Cluster) -> BTreeMap<String, String> {
    let annotations = cluster
        .spec
        .as_ref()
        .and_then(|spec| spec.annotations.as_ref());
    annotations.map_or_else(BTreeMap::new, |annotations| annotations.labels.clone())
}

fn json(token: &LimitedToken) -> JoinToken {
    JoinToken {
        id: token.id.clone(),
        role: match token.role {
            pb::NodeRole::Worker => "worker",
            pb::NodeRole::Manager => "manager",
        }
        .into(),
        expires: token.expires,
        uses_left: token.uses_left,
        token: None,
    }
}
