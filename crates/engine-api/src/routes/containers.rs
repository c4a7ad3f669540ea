//! `/containers`: create, start, stop, inspect … Attach, logs and file copies are in `streams`, `docker exec` in `exec`.

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use engine::CommitOptions;
use engine_types::container::{Config, ContainerUpdate, CreateRequest, InspectResponse};
use engine_types::{Error, Result, id};
use serde_json::json;

use super::images::optional_name;
use crate::backend::Api;
use crate::body::{self, Json};
use crate::params::Params;
use crate::reply::{Reply, created, no_content, ok, ok_empty};
use crate::routing::{delete, get, post};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/commit", post(commit))
        .route("/containers/create", post(create))
        .route("/containers/json", get(list))
        .route("/containers/prune", post(prune))
        .route("/containers/{id}", delete(remove))
        .route("/containers/{id}/json", get(inspect))
        .route("/containers/{id}/changes", get(changes))
        .route("/containers/{id}/top", get(top))
        .route("/containers/{id}/start", post(start))
        .route("/containers/{id}/stop", post(stop))
        .route("/containers/{id}/restart", post(restart))
        .route("/containers/{id}/kill", post(kill))
        .route("/containers/{id}/pause", post(pause))
        .route("/containers/{id}/unpause", post(unpause))
        .route("/containers/{id}/rename", post(rename))
        .route("/containers/{id}/update", post(update))
        .route("/containers/{id}/resize", post(resize))
}

async fn create(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
    request: Request,
) -> Reply {
    let mut create: Option<CreateRequest> = body::read_json(request).await?;
    let Some(create) = create.as_mut().filter(|c| c.config != Config::default()) else {
        return Err(Error::invalid("config cannot be empty in order to create a container").into());
    };
    api.backend
        .engine
        .image_check_platform(&create.config.image, params.text("platform"))?;
    apply_old_defaults(create, version)?;
    if version.at_least(42) {
        check_mount_options(create)?;
    }
    let name = params.optional("name");
    let mut response = api.backend.engine.create(name, create.clone()).await?;
    let warnings = response.warnings.get_or_insert_default();
    if version.at_least(44) && !create.config.mac_address.is_empty() {
        warnings.push(
            "The container-wide MacAddress field is now deprecated. It should be specified in EndpointsConfig instead."
                .into(),
        );
    }
    created(&response)
}

/// Refuses options that belong to another type of mount.
fn check_mount_options(create: &CreateRequest) -> Result<()> {
    let mounts = create.host_config.iter().flat_map(|host| &host.mounts);
    for mount in mounts.flatten() {
        for (kind, is_given) in [
            ("Volume", mount.volume_options.is_some()),
            ("Bind", mount.bind_options.is_some()),
            ("Tmpfs", mount.tmpfs_options.is_some()),
            ("Image", mount.image_options.is_some()),
        ] {
            if is_given && !mount.r#type.eq_ignore_ascii_case(kind) {
                return Err(Error::invalid(format!(
                    "{kind}Options must not be specified on mount type {:?}",
                    mount.r#type
                )));
            }
        }
    }
    Ok(())
}

/// Applies the defaults of the client's API version where newer versions have others.
fn apply_old_defaults(create: &mut CreateRequest, version: ApiVersion) -> Result<()> {
    if !version.at_least(44) {
        if let Some(check) = &mut create.config.healthcheck {
            check.start_interval = 0;
        }
        create.writable_below_read_only = true;
        let networks = create.networking_config.as_mut();
        let endpoints = networks.and_then(|n| n.endpoints_config.as_mut());
        if let Some(endpoints) = endpoints {
            if endpoints.len() > 1 {
                let names: Vec<_> = endpoints.keys().cloned().collect();
                return Err(Error::invalid(format!(
                    "Container cannot be created with multiple network endpoints: {}",
                    names.join(", ")
                )));
            }
            for settings in endpoints.values_mut() {
                settings.mac_address.clone_from(&create.config.mac_address);
            }
        }
    }
    let Some(host) = &mut create.host_config else {
        return Ok(());
    };
    if !version.at_least(25) {
        host.auto_remove = false;
    }
    if !version.at_least(40) && host.ipc_mode.is_empty() {
        host.ipc_mode = "shareable".into();
    }
    if !version.at_least(41) && host.cgroupns_mode.is_empty() {
        host.cgroupns_mode = "host".into();
    }
    Ok(())
}

async fn list(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Reply {
    let limit = params.number::<i64>("limit")?;
    let limit = limit
        .and_then(|n| usize::try_from(n).ok())
        .filter(|&n| n > 0);
    let filters = params.filters()?;
    let (all, size) = (params.flag("all"), params.flag("size"));
    let mut rows = api.backend.engine.list(all, limit, size, &filters).await?;
    for row in &mut rows {
        row.host_config
            .annotations
            .take_if(|_| !version.at_least(46));
        row.health.take_if(|_| !version.at_least(52));
    }
    ok(&rows)
}

async fn inspect(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Reply {
    api.backend.engine.await_start(&id).await;
    let mut container = api.backend.engine.inspect(&id, params.flag("size")).await?;
    if !version.at_least(45) {
        add_implicit_aliases(&mut container);
    }
    ok(&container)
}

/// Adds the short id and the host name to the aliases, where clients before API 1.45 expect them. Not on networks without name
/// resolution.
fn add_implicit_aliases(container: &mut InspectResponse) {
    let hostname = container.config.as_ref().map(|c| c.hostname.clone());
    let names = [Some(id::short(&container.base.id).to_owned()), hostname];
    let networks = container.network_settings.as_mut();
    let networks = networks
        .and_then(|n| n.networks.as_mut())
        .into_iter()
        .flatten();
    for (_, endpoint) in
        networks.filter(|(name, _)| !matches!(&***name, "bridge" | "host" | "none"))
    {
        let aliases = endpoint.aliases.get_or_insert_default();
        for name in names.iter().flatten() {
            if !aliases.contains(name) {
                aliases.push(name.clone());
            }
        }
    }
}

async fn changes(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    let changes = api.backend.engine.changes(&id).await?;
    ok(&Some(changes).filter(|changes| !changes.is_empty()))
}

async fn commit(State(api): State<Api>, params: Params, request: Request) -> Reply {
    let config: Option<Config> = body::read_json(request).await?;
    let options = CommitOptions {
        reference: optional_name(&params)?,
        author: params.text("author").to_owned(),
        comment: params.text("comment").to_owned(),
        changes: params.all("changes").map(Into::into).collect(),
        pause: params.text("pause").is_empty() || params.flag("pause"),
    };
    let container = params.text("container");
    let id = api
        .backend
        .engine
        .commit(container, config, options)
        .await?;
    created(&json!({"Id": id}))
}

async fn top(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let args = params.optional("ps_args").unwrap_or("-ef");
    let (titles, processes) = api.backend.engine.top(&id, args).await?;
    ok(&json!({"Titles": titles, "Processes": processes}))
}

async fn start(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    if params.optional("checkpoint").is_some() {
        return Err(Error::not_implemented("checkpoints are not supported by this engine").into());
    }
    api.backend.engine.start_container(&id).await?;
    no_content()
}

async fn stop(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (signal, timeout) = (params.optional("signal"), params.number("t")?);
    api.backend.engine.stop(&id, signal, timeout).await?;
    no_content()
}

async fn restart(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (signal, timeout) = (params.optional("signal"), params.number("t")?);
    api.backend.engine.restart(&id, signal, timeout).await?;
    no_content()
}

async fn kill(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let signal = params.optional("signal").unwrap_or("SIGKILL");
    api.backend.engine.kill(&id, signal).await?;
    no_content()
}

async fn pause(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.engine.pause(&id, true).await?;
    no_content()
}

async fn unpause(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.engine.pause(&id, false).await?;
    no_content()
}

async fn rename(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    api.backend.engine.rename(&id, params.text("name")).await?;
    no_content()
}

async fn update(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    Json(mut update): Json<ContainerUpdate>,
) -> Reply {
    if !version.at_least(40) {
        update.resources.pids_limit = None;
    }
    let warnings = api.backend.engine.update(&id, update).await?;
    ok(&json!({"Warnings": warnings}))
}

async fn resize(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (height, width) = terminal_size(&params)?;
    api.backend.engine.resize(&id, height, width).await?;
    ok_empty()
}

/// Parses `h=` and `w=`, the height and width of a terminal in characters.
pub fn terminal_size(params: &Params) -> Result<(u16, u16)> {
    let side = |key, what| {
        let text = params.text(key);
        let side: i128 = text.parse().map_err(|_| {
            Error::invalid(format!("invalid resize {what} {text:?}: invalid syntax"))
        })?;
        if u32::try_from(side).is_err() {
            return Err(Error::invalid(format!(
                "invalid resize {what} {text:?}: value out of range"
            )));
        }
        // The kernel's limit.
        Ok(u16::try_from(side).unwrap_or(u16::MAX))
    };
    Ok((side("h", "height")?, side("w", "width")?))
}

async fn remove(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    if params.flag("link") {
        api.backend.engine.remove_link(&id).await?;
        return no_content();
    }
    let (force, volumes) = (params.flag("force"), params.flag("v"));
    api.backend.engine.remove(&id, force, volumes).await?;
    no_content()
}

async fn prune(State(api): State<Api>, params: Params) -> Reply {
    let (deleted, reclaimed) = api.backend.engine.prune(&params.filters()?).await?;
    let deleted = Some(deleted).filter(|deleted| !deleted.is_empty());
    ok(&json!({"ContainersDeleted": deleted, "SpaceReclaimed": reclaimed}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine_types::container::HostConfig;

    #[test]
    fn older_clients_get_their_old_defaults() {
        let created_with = |minor| {
            let mut create = CreateRequest {
                host_config: Some(HostConfig {
                    auto_remove: true,
                    ..Default::default()
                }),
                ..Default::default()
            };
            apply_old_defaults(&mut create, ApiVersion(1, minor)).unwrap();
            assert_eq!(create.writable_below_read_only, minor < 44);
            let host = create.host_config.unwrap();
            (host.auto_remove, host.ipc_mode, host.cgroupns_mode)
        };
        assert_eq!(created_with(24), (false, "shareable".into(), "host".into()));
        assert_eq!(created_with(40), (true, String::new(), "host".into()));
        assert_eq!(created_with(41), (true, String::new(), String::new()));
    }
}
