//! Changes Docker's record of a container. Fields that are not named here stay as they are.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use engine::offline::{Record, parse_link};
use serde_json::{Map, Value, json};

use crate::convert::record;
use crate::docker::{self, Container};
use crate::folders::write;

type Fields = Map<String, Value>;

fn edit(path: &Path, change: impl FnOnce(&mut Fields)) -> Result<()> {
    let before: Fields =
        docker::json(path)?.with_context(|| format!("{} is missing", path.display()))?;
    let mut fields = before.clone();
    change(&mut fields);
    if fields == before {
        return Ok(());
    }
    write(path, &serde_json::to_vec(&fields)?)
}

fn set(fields: &mut Fields, new: Value) {
    if let Value::Object(new) = new {
        fields.extend(new);
    }
}

/// Changes an object inside another one, and creates it if it is missing.
fn within(fields: &mut Fields, key: &str, change: impl FnOnce(&mut Fields)) {
    let mut inner = fields
        .get(key)
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    change(&mut inner);
    fields.insert(key.to_owned(), inner.into());
}

/// Writes what can change in a container's life: its name, state, networks, limits and restart policy.
/// `names` has the name of each container by its id.
pub fn update(
    docker: &Container,
    record: &Record,
    names: &BTreeMap<String, String>,
    is_up: bool,
) -> Result<()> {
    let before = record::convert(docker)?;
    let state = &record.state;
    edit(&docker.dir.join(Container::CONFIG), |config| {
        let changed = json!({
            "Name": format!("/{}", record.name),
            "HasBeenManuallyStopped": state.manually_stopped && !is_up,
            "HasBeenStartedBefore": !state.started_at.is_zero() && (is_up || !state.held),
        });
        set(config, changed);
        let last_run = json!({
            "ExitCode": state.exit_code,
            "OOMKilled": state.oom_killed,
            "StartedAt": state.started_at,
            "FinishedAt": state.finished_at,
        });
        within(config, "State", |state| set(state, last_run));
        within(config, "NetworkSettings", |settings| {
            update_networks(settings, &before, record)
        });
    })?;
    let host = &record.host_config;
    edit(&docker.dir.join(Container::HOST_CONFIG), |config| {
        set(config, json!({"RestartPolicy": host.restart_policy}));
        let old = json!(before.host_config.resources);
        if let Value::Object(mut limits) = json!(host.resources) {
            limits.retain(|key, value| old[key] != *value);
            config.extend(limits);
        }
        // Docker names the targets of links, which may have been renamed or removed.
        if let Some(links) = &host.links
            && host.network_mode == "bridge"
        {
            let named = |link: &String| {
                let (id, alias) = parse_link(link).ok()?;
                Some(format!("/{}:/{}/{alias}", names.get(id)?, record.name))
            };
            set(
                config,
                json!({"Links": links.iter().filter_map(named).collect::<Vec<_>>()}),
            );
        }
    })
}

fn update_networks(settings: &mut Fields, before: &Record, record: &Record) {
    /// The length of the ids that a swarm gives its networks.
    const SWARM_ID: usize = 25;
    let endpoint = |name: &str, request: &cnm::ConnectRequest| {
        let given = &request.settings;
        json!({
            "NetworkID": if request.network == name { "" } else { &request.network },
            "IPAMConfig": given.ipam_config,
            "Links": given.links,
            "Aliases": given.aliases,
            "DriverOpts": given.driver_opts,
            "GwPriority": given.gw_priority,
            "DesiredMacAddress": given.mac_address,
        })
    };
    within(settings, "Networks", |networks| {
        networks.retain(|name, _| record.networks.contains_key(name));
        for (name, request) in &record.networks {
            let new = endpoint(name, request);
            if before
                .networks
                .get(name)
                .is_none_or(|old| endpoint(name, old) != new)
            {
                networks.insert(name.clone(), new);
            }
        }
    });
    if record
        .networks
        .iter()
        .any(|(name, r)| r.network != *name && r.network.len() == SWARM_ID)
    {
        set(settings, json!({"HasSwarmEndpoint": true}));
    }
}

/// Keeps dockerd from starting the container by its restart policy, until a user has started it.
pub fn hold(docker: &Container) -> Result<()> {
    if matches!(&*docker.host_config.restart_policy.name, "" | "no") {
        return Ok(());
    }
    edit(&docker.dir.join(Container::CONFIG), |config| {
        set(config, json!({"HasBeenStartedBefore": false}))
    })
}

/// Makes dockerd remove the container when it starts, with its layers in either store. The mounts
/// go first, or dockerd would remove anonymous volumes that the user has kept.
pub fn mark_removed(dir: &Path, id: &str) -> Result<()> {
    let config =
        json!({"Name": format!("/removed-{id}"), "MountPoints": {}, "HasBeenStartedBefore": false});
    edit(&dir.join(Container::CONFIG), |fields| set(fields, config))?;
    edit(&dir.join(Container::HOST_CONFIG), |fields| {
        set(fields, json!({"AutoRemove": true, "Links": null}))
    })
}
