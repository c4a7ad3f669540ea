//! What Compose's labels and files tell about a container.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

pub type Labels = BTreeMap<String, String>;

pub const PROJECT: &str = "com.docker.compose.project";
pub const SERVICE: &str = "com.docker.compose.service";
pub const FILES: &str = "com.docker.compose.project.config_files";

/// Returns `PROJECT/SERVICE/NUMBER`, which a container shares with its successors. Those of `compose run` have none.
pub(crate) fn slot(labels: &Labels) -> Option<String> {
    if labels.get("com.docker.compose.oneoff")? != "False" {
        return None;
    }
    let number = labels.get("com.docker.compose.container-number")?;
    Some(format!(
        "{}/{}/{number}",
        labels.get(PROJECT)?,
        labels.get(SERVICE)?
    ))
}

#[derive(Deserialize)]
struct File {
    include: Option<Value>,
    #[serde(default)]
    services: BTreeMap<String, Value>,
}

/// Whether a project's files show that no other service has to be beside this one. Its new volumes may then go to any node.
pub fn stands_alone(service: &str, files: &[String]) -> bool {
    let mut all = Vec::new();
    for text in files {
        match serde_saphyr::from_str(text) {
            Ok(File {
                include: None,
                services,
            }) => all.extend(services),
            _ => return false,
        }
    }
    let (own, others): (Vec<_>, Vec<_>) = all.iter().partition(|(name, _)| name == service);
    let volumes = Vec::from_iter(own.iter().flat_map(|(_, definition)| sources(definition)));
    let is_tied = |other: &Value| {
        !other["volumes_from"].is_null()
            || ["network_mode", "pid", "ipc"]
                .iter()
                .any(|key| other[key] == format!("service:{service}"))
            || sources(other).any(|source| volumes.contains(&source))
    };
    !own.is_empty()
        && all
            .iter()
            .all(|(_, definition)| definition["extends"].is_null())
        && !others.iter().any(|(_, other)| is_tied(other))
}

fn sources(service: &Value) -> impl Iterator<Item = &str> {
    let mounts = service["volumes"].as_array().into_iter().flatten();
    mounts.filter_map(|mount| match mount.as_str() {
        Some(short) => Some(short.split_once(':')?.0),
        None => mount["source"].as_str(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_stands_alone_unless_another_may_need_its_node() {
        let first = "x-db: &db {volumes: ['data:/data']}\nservices: {db: {<<: *db}}";
        for (second, is_alone) in [
            ("services: {web: {volumes: ['html:/data']}}", true),
            ("services: {backup: {volumes: [{source: data}]}}", false),
            ("services: {backup: {volumes_from: [db]}}", false),
            ("services: {probe: {network_mode: 'service:db'}}", false),
            ("services: {copy: {extends: db}}", false),
            ("include: [more.yaml]", false),
            ("services: [", false),
        ] {
            assert_eq!(
                stands_alone("db", &[first.into(), second.into()]),
                is_alone,
                "{second}"
            );
        }
        assert!(!stands_alone("db", &[]));
    }
}
