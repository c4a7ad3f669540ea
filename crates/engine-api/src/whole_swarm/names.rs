//! `node/name`, in the form that each client can use.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use serde_json::Value;
use swarm_node::NodeEngine;

use super::messages::{set, text};

#[derive(Clone, Copy, PartialEq)]
pub enum Naming {
    /// The docker CLI before 29.4 shows a container's name with a slash if it has no other.
    Qualified,
    /// The later CLI takes such a name for a link, so containers have the short name, too.
    Both,
    /// Other clients get the same, and find a volume under the name that they gave it.
    AsCreated,
    /// Compose compares the names in listings with those in its file.
    Short,
}

impl<S: Send + Sync> FromRequestParts<S> for Naming {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let agent = parts.headers.get(header::USER_AGENT);
        let agent = agent
            .and_then(|agent| agent.to_str().ok())
            .unwrap_or_default();
        // Older versions of Compose 2 send the name of the CLI's library, without a version.
        if agent.contains("compose/") || agent.starts_with("Docker-Client/unknown-version") {
            return Ok(Self::Short);
        }
        Ok(match cli_version(agent) {
            Some(version) if version < (29, 4) => Self::Qualified,
            Some(_) => Self::Both,
            None => Self::AsCreated,
        })
    }
}

impl Naming {
    /// Rewrites a row of a container listing.
    pub fn name_container(self, node: &NodeEngine, row: &mut Value) {
        if self == Self::Short {
            return;
        }
        let mut names = vec![Value::from(format!(
            "/{}/{}",
            node.name,
            container_name(row)
        ))];
        if self != Self::Qualified {
            names.extend(row["Names"].as_array().into_iter().flatten().cloned());
        }
        set(row, "Names", names);
    }

    /// Rewrites a volume or a network.
    pub fn name(self, node: &NodeEngine, row: &mut Value) {
        if self != Self::Short {
            let name = format!("{}/{}", node.name, text(row, "Name"));
            set(row, "Name", name);
        }
    }
}

fn cli_version(agent: &str) -> Option<(u32, u32)> {
    let mut numbers = agent.strip_prefix("Docker-Client/")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns the container's own name in a row of a node's listing. The other names are links.
pub fn container_name(row: &Value) -> &str {
    let names = row["Names"].as_array().into_iter().flatten();
    let mut names = names.filter_map(|name| name.as_str()?.strip_prefix('/'));
    names.find(|name| !name.contains('/')).unwrap_or_default()
}
