//! Keeps `prune` and `rmi` from deleting on one node what a container on another uses.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::id::short;
use engine_types::{Error, Result};
use serde_json::Value;

use super::listing::{self, Parts};
use super::messages::{items, text};
use crate::backend::Api;
use crate::remote::Nodes;

struct User {
    /// The name of its image, or the short id.
    image: String,
    node: String,
    may_run: bool,
}

/// Lists the containers of all nodes, and those of absent nodes from the index.
async fn users(api: &Api, nodes: &Nodes) -> Result<Vec<User>> {
    let index = api.backend.cluster.index()?;
    let mut absent = api.backend.cluster.engines()?;
    let (parts, _) =
        listing::gather_completely(nodes, absent.clone(), "/containers/json?all=1", |node| {
            index.is_unknown(node)
        })
        .await?;
    let mut users = Vec::new();
    for (node, mut part) in parts {
        absent.retain(|other| other.id != node.id);
        for row in items(&mut part, "") {
            let may_run = !matches!(text(row, "State"), "created" | "exited" | "dead");
            for image in [text(row, "Image"), short(text(row, "ImageID"))] {
                users.push(User {
                    image: image.to_owned(),
                    node: node.name.clone(),
                    may_run,
                });
            }
        }
    }
    for node in absent.iter().filter(|node| node.is_offered) {
        users.extend(index.images(node).map(|image| User {
            image: image.to_owned(),
            node: node.name.clone(),
            may_run: true,
        }));
    }
    Ok(users)
}

/// Returns the images in use, by id and by name. If the latest build of a name went, a former one on some node would take its place.
pub async fn in_use(api: &Api, nodes: &Nodes) -> Result<BTreeSet<String>> {
    Ok(users(api, nodes)
        .await?
        .into_iter()
        .map(|user| user.image)
        .collect())
}

/// Refuses what one engine with all the containers would refuse. `holders` are the nodes' images of that name.
pub async fn check_removal(
    api: &Api,
    nodes: &Nodes,
    name: &str,
    is_forced: bool,
    holders: &Parts,
) -> Result<()> {
    let mut deleted = BTreeMap::new();
    for (_, image) in holders {
        let id = text(image, "Id");
        let is_by_id = id
            .trim_start_matches("sha256:")
            .starts_with(name.trim_start_matches("sha256:"));
        let tags = image
            .get("RepoTags")
            .and_then(Value::as_array)
            .map_or(0, Vec::len);
        let only_untags = !is_by_id && (is_forced || tags > usize::from(!name.contains('@')));
        if !only_untags {
            deleted.insert(short(id), is_by_id);
        }
    }
    if deleted.is_empty() {
        return Ok(());
    }
    for user in users(api, nodes).await? {
        if let Some(&is_by_id) = deleted.get(user.image.as_str())
            && (user.may_run || !is_forced)
        {
            let remedy = if is_by_id && user.may_run {
                "cannot be forced"
            } else {
                "must be forced"
            };
            return Err(Error::conflict(format!(
                "conflict: unable to delete {name} ({remedy}) - image is being used by a container on node {}",
                user.node
            )));
        }
    }
    Ok(())
}
