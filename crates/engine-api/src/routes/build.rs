//! `/build`, for the classic builder and for BuildKit.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Request, State};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use builder::{BuildOptions, BuildkitOptions, PruneLimits};
use engine_types::container::{HostConfig, Resources};
use engine_types::{Error, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::post;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/build", post(build))
        .route("/build/prune", post(prune))
        .route("/build/cancel", post(cancel))
}

async fn cancel() -> Reply {
    Err(Error::not_implemented("a build is cancelled by closing its connection").into())
}

/// An exporter of BuildKit.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Output {
    r#type: String,
    attrs: BTreeMap<String, String>,
}

async fn build(State(api): State<Api>, params: Params, request: Request) -> Reply {
    let mut options = options(&params)?;
    if let Some(config) = request.headers().get("x-registry-config") {
        options.logins = logins(config.as_bytes())?;
    }
    let builder = &api.backend.builder;
    let context = body::chunks(request.into_body());
    let outputs: Vec<Output> = json_parameter(&params, "outputs")?;
    let more = BuildkitOptions {
        session: params.text("session").to_owned(),
        remote: params.text("remote").to_owned(),
        outputs: outputs
            .into_iter()
            .map(|output| (output.r#type, output.attrs))
            .collect(),
    };
    if params.text("version") == "2" {
        return body::progress(builder.build_with_buildkit(context, options, more).await?).await;
    }
    if more.remote != "client-session" {
        options.remote = more.remote;
    }
    if !more.outputs.is_empty() {
        return Err(not_supported(
            "outputs",
            "build the image, and use docker cp or docker save",
        )
        .into());
    }
    body::progress(builder.build(context, options)?).await
}

fn not_supported(parameter: &str, instead: &str) -> Error {
    Error::invalid(format!(
        "the parameter {parameter} is not supported when building an image: {instead}"
    ))
}

fn options(params: &Params) -> Result<BuildOptions> {
    if !matches!(params.text("securityopt"), "" | "[]" | "null") {
        return Err(not_supported("securityopt", "build without --security-opt"));
    }
    if !matches!(params.text("isolation"), "" | "default") {
        return Err(not_supported("isolation", "build without --isolation"));
    }
    if !matches!(params.text("version"), "" | "1" | "2") {
        return Err(Error::invalid(
            "invalid version: want 1 for the classic builder or 2 for BuildKit",
        ));
    }
    let number = |name| Ok::<i64, Error>(params.number(name)?.unwrap_or_default());
    let args: BTreeMap<String, Option<String>> = json_parameter(params, "buildargs")?;
    let hosts = params.all("extrahosts").flat_map(|hosts| hosts.split(','));
    let hosts = Vec::from_iter(hosts.filter(|host| !host.is_empty()).map(String::from));
    for host in &hosts {
        engine_types::syntax::parse_extra_host(host)?;
    }
    Ok(BuildOptions {
        dockerfile: params.text("dockerfile").to_owned(),
        tags: params
            .all("t")
            .filter(|tag| !tag.is_empty())
            .map(Into::into)
            .collect(),
        args: args
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
        labels: json_parameter(params, "labels")?,
        target: params.text("target").to_owned(),
        platform: params.text("platform").to_owned(),
        no_cache: params.flag("nocache"),
        pull: params.flag("pull"),
        quiet: params.flag("q"),
        squash: params.flag("squash"),
        keep_containers: params.optional("rm").is_some()
            && !params.flag("rm")
            && !params.flag("forcerm"),
        cache_from: json_parameter(params, "cachefrom")?,
        host: HostConfig {
            network_mode: params.text("networkmode").to_owned(),
            extra_hosts: Some(hosts),
            shm_size: number("shmsize")?,
            resources: Resources {
                memory: number("memory")?,
                memory_swap: number("memswap")?,
                cpu_shares: number("cpushares")?,
                cpu_period: number("cpuperiod")?,
                cpu_quota: number("cpuquota")?,
                cpuset_cpus: params.text("cpusetcpus").to_owned(),
                cpuset_mems: params.text("cpusetmems").to_owned(),
                cgroup_parent: params.text("cgroupparent").to_owned(),
                ulimits: json_parameter(params, "ulimits")?,
                ..Resources::default()
            },
            ..HostConfig::default()
        },
        ..BuildOptions::default()
    })
}

/// Reads the header `X-Registry-Config`: a JSON object with a login for each registry, in base64.
fn logins(header: &[u8]) -> Result<BTreeMap<String, String>> {
    let invalid = |error: &dyn std::fmt::Display| {
        Error::invalid(format!("invalid X-Registry-Config header: {error}"))
    };
    let text = URL_SAFE.decode(header).map_err(|e| invalid(&e))?;
    let logins: Option<BTreeMap<String, serde_json::Value>> =
        serde_json::from_slice(&text).map_err(|e| invalid(&e))?;
    let login = |(address, login): (String, serde_json::Value)| {
        // Old clients use the address of the registry's first API.
        let host = address
            .split_once("://")
            .map_or(&*address, |(_, rest)| rest);
        let host = match host.split('/').next().unwrap_or_default() {
            "index.docker.io" => "docker.io",
            host => host,
        };
        (host.to_owned(), URL_SAFE.encode(login.to_string()))
    };
    Ok(logins.into_iter().flatten().map(login).collect())
}

/// Parses a parameter whose value is JSON. Clients write `null` for an empty value, too.
fn json_parameter<T: DeserializeOwned + Default>(params: &Params, name: &str) -> Result<T> {
    let Some(text) = params.optional(name) else {
        return Ok(T::default());
    };
    engine_types::from_json::<Option<T>>(text.as_bytes())
        .map(Option::unwrap_or_default)
        .map_err(|error| Error::invalid(format!("invalid value for {name}: {error}")))
}

async fn prune(State(api): State<Api>, params: Params) -> Reply {
    let reserved_space = params
        .number("reserved-space")?
        .or(params.number("keep-storage")?)
        .unwrap_or(0);
    let limits = PruneLimits {
        reserved_space,
        max_used_space: params.number("max-used-space")?.unwrap_or(0),
        min_free_space: params.number("min-free-space")?.unwrap_or(0),
    };
    let reclaimed = api
        .backend
        .builder
        .prune(&params.filters()?, limits)
        .await?;
    ok(&json!({"CachesDeleted": null, "SpaceReclaimed": reclaimed}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_read_by_registry() {
        let header =
            URL_SAFE.encode(r#"{"https://index.docker.io/v1/":{"username":"a"},"r.test:5000":{}}"#);
        let logins = logins(header.as_bytes()).unwrap();
        let names: Vec<&String> = logins.keys().collect();
        assert_eq!(names, ["docker.io", "r.test:5000"]);
        assert_eq!(
            URL_SAFE.decode(&logins["docker.io"]).unwrap(),
            br#"{"username":"a"}"#
        );
        assert!(super::logins(b"{}").is_err());
    }
}
