//! `/secrets` and `/configs`.

use axum::Router;
use axum::extract::{Path, State};
use engine_types::reference::{Unresolved, find};
use engine_types::swarm::{Config, ConfigCreateResponse, ConfigSpec};
use engine_types::swarm::{Secret, SecretCreateResponse, SecretSpec};
use engine_types::{Error, Filters, Result};

use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::reply::{Reply, created, no_content, ok, ok_empty};
use crate::routing::{delete, get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/secrets", get(secrets))
        .route("/secrets/create", post(secret_create))
        .route("/secrets/{id}", get(secret).merge(delete(secret_remove)))
        .route("/secrets/{id}/update", post(secret_update))
        .route("/configs", get(configs))
        .route("/configs/create", post(config_create))
        .route("/configs/{id}", get(config).merge(delete(config_remove)))
        .route("/configs/{id}/update", post(config_update))
}

/// Finds a secret or config by id, by name, or by the beginning of its id.
fn select<T>(
    kind: &str,
    reference: &str,
    objects: Vec<T>,
    id_and_name: impl Fn(&T) -> (&str, &str),
) -> Result<T> {
    let found = find(
        objects,
        reference,
        |object| id_and_name(object).0,
        |object| id_and_name(object).1 == reference,
    );
    found.map_err(|unresolved| match unresolved {
        Unresolved::Unknown => Error::not_found(format!("{kind} {reference} not found")),
        Unresolved::Names(count) | Unresolved::Prefixes(count) => Error::invalid(format!(
            "{kind} {reference} is ambiguous ({count} matches found)"
        )),
    })
}

async fn secrets(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.cluster.secrets(&params.filters()?).await?)
}

async fn secret(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    let all = api.backend.cluster.secrets(&Filters::default()).await?;
    ok(&select("secret", &id, all, |s: &Secret| {
        (&s.id, &s.spec.annotations.name)
    })?)
}

async fn secret_create(State(api): State<Api>, Json(spec): Json<SecretSpec>) -> Reply {
    let id = api.backend.cluster.secret_create(spec).await?;
    created(&SecretCreateResponse { id })
}

async fn secret_update(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    Json(spec): Json<SecretSpec>,
) -> Reply {
    let version = params.version("secret")?;
    api.backend
        .cluster
        .secret_update(&id, version, spec)
        .await?;
    ok_empty()
}

async fn secret_remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.cluster.secret_remove(&id).await?;
    no_content()
}

async fn configs(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.cluster.configs(&params.filters()?).await?)
}

async fn config(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    let all = api.backend.cluster.configs(&Filters::default()).await?;
    ok(&select("config", &id, all, |c: &Config| {
        (&c.id, &c.spec.annotations.name)
    })?)
}

async fn config_create(State(api): State<Api>, Json(spec): Json<ConfigSpec>) -> Reply {
    let id = api.backend.cluster.config_create(spec).await?;
    created(&ConfigCreateResponse { id })
}

async fn config_update(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    Json(spec): Json<ConfigSpec>,
) -> Reply {
    let version = params.version("config")?;
    api.backend
        .cluster
        .config_update(&id, version, spec)
        .await?;
    ok_empty()
}

async fn config_remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.cluster.config_remove(&id).await?;
    no_content()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_by_id_name_or_prefix() {
        let selected = |wanted: &str| {
            let objects = vec![("abc1", "web"), ("abd2", "abc1"), ("xyz3", "ab")];
            let found = select("secret", wanted, objects, |object| *object);
            found.map(|(id, _)| id).map_err(|e| e.message)
        };
        assert_eq!(selected("abc1"), Ok("abc1"));
        assert_eq!(selected("web"), Ok("abc1"));
        assert_eq!(selected("ab"), Ok("xyz3"));
        assert_eq!(selected("x"), Ok("xyz3"));
        assert_eq!(
            selected("a").unwrap_err(),
            "secret a is ambiguous (2 matches found)"
        );
        assert_eq!(selected("nope").unwrap_err(), "secret nope not found");
    }
}
