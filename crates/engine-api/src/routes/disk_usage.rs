//! `docker system df`.

use axum::Router;
use axum::extract::{Extension, State};
use engine_types::{Error, Filters, Result};
use serde_json::{Value, json};

use crate::backend::{Api, Backend};
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::get;
use crate::version::ApiVersion;

const KINDS: [&str; 4] = ["build-cache", "container", "image", "volume"];

pub fn routes() -> Router<Api> {
    Router::new().route("/system/df", get(disk_usage))
}

/// Since API 1.52, each list has a summary. With `verbose`, the lists move into these.
async fn disk_usage(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Reply {
    let kinds: Vec<String> = params.all("type").map(Into::into).collect();
    let mut usage = measure(&api.backend, &kinds).await?;
    if !version.at_least(52) {
        return ok(&usage);
    }
    for (list, name) in [
        ("Images", "ImageUsage"),
        ("Containers", "ContainerUsage"),
        ("Volumes", "VolumeUsage"),
        ("BuildCache", "BuildCacheUsage"),
    ] {
        let Some(items) = usage[list].as_array() else {
            continue;
        };
        let mut summary = summary(list, items);
        if list == "Images" {
            summary["TotalSize"] = usage["LayersSize"].clone();
        }
        if params.flag("verbose") {
            summary["Items"] = usage[list].take();
        }
        usage[name] = summary;
    }
    ok(&usage)
}

/// Measures objects of the given kinds, or of all kinds if none is given.
async fn measure(backend: &Backend, kinds: &[String]) -> Result<Value> {
    if let Some(unknown) = kinds.iter().find(|kind| !KINDS.contains(&kind.as_str())) {
        return Err(Error::invalid(format!("unknown object type: {unknown}")));
    }
    let engine = &backend.engine;
    let wants = |kind: &str| kinds.is_empty() || kinds.iter().any(|k| k == kind);
    let mut usage = json!({
        "LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null,
    });
    if wants("image") {
        let (total, images) = engine.image_usage().await?;
        usage["LayersSize"] = json!(total);
        usage["Images"] = images;
    }
    if wants("container") {
        usage["Containers"] = json!(engine.list(true, None, true, &Filters::default()).await?);
    }
    if wants("volume") {
        usage["Volumes"] = engine.volume_usage().await?;
    }
    if wants("build-cache") {
        usage["BuildCache"] = backend.builder.disk_usage().await.into();
    }
    Ok(usage)
}

fn summary(list: &str, items: &[Value]) -> Value {
    let (mut active, mut total, mut reclaimable) = (0, 0_u64, 0_u64);
    for item in items {
        // Unknown sizes are -1.
        let number = |pointer| item.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
        let (size, is_active) = match list {
            "Images" => (
                number("/Size").saturating_sub(number("/SharedSize")),
                number("/Containers") > 0,
            ),
            "Containers" => (
                number("/SizeRw"),
                matches!(
                    item["State"].as_str(),
                    Some("running" | "paused" | "restarting")
                ),
            ),
            "Volumes" => (number("/UsageData/Size"), number("/UsageData/RefCount") > 0),
            _ => (number("/Size"), item["InUse"] == true),
        };
        total = total.saturating_add(size);
        if is_active {
            active += 1;
        } else {
            reclaimable = reclaimable.saturating_add(size);
        }
    }
    json!({"TotalCount": items.len(), "ActiveCount": active, "TotalSize": total, "Reclaimable": reclaimable})
}
