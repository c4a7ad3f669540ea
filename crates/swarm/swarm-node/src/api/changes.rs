//! Records who has updated a service, when, and which fields. No value is recorded, because any may be a secret.
//!
//! The service's record has an entry for each of its latest updates. The key is the service's version before the update.

use engine_types::pontoon::ServiceChange;
use engine_types::{Result, Time};
use raft_store::State;
use serde_json::Value;
use swarm::records;
use swarm_wire::pb;

use super::lookup::find;
use crate::convert;
use crate::node::Cluster;

/// With these, a record fits into an external store's value.
const MAX_UPDATES: usize = 50;
const MAX_FIELDS: usize = 20;
const MAX_PATH: usize = 100;

/// An update that is yet to be recorded.
pub struct Update {
    pub service_id: String,
    version: u64,
    is_rollback: bool,
    fields: Vec<String>,
}

impl Update {
    pub(super) fn new(old: &pb::Service, new: &pb::Service, is_rollback: bool) -> Self {
        let mut fields = Vec::new();
        compare(
            "",
            &json(old.spec.as_ref()),
            &json(new.spec.as_ref()),
            &mut fields,
        );
        if fields.len() > MAX_FIELDS {
            let more = fields.split_off(MAX_FIELDS).len();
            fields.push(format!("and {more} more"));
        }
        let version = old.meta.and_then(|meta| meta.version);
        Self {
            service_id: old.id.clone(),
            version: version.map_or(0, |version| version.index),
            is_rollback,
            fields,
        }
    }
}

/// Fills in the defaults, which some clients send and others leave out.
fn json(spec: Option<&pb::ServiceSpec>) -> Value {
    let mut spec = spec.cloned().unwrap_or_default();
    convert::insert_defaults(&mut spec);
    let service = pb::Service {
        spec: Some(spec),
        ..Default::default()
    };
    serde_json::to_value(convert::service_json(&service).spec).unwrap_or_default()
}

/// Adds the paths at which two values differ. A list counts as one value.
fn compare(path: &str, old: &Value, new: &Value, fields: &mut Vec<String>) {
    if old == new {
        return;
    }
    if !old.is_object() && !new.is_object() {
        fields.push(path.trim_prefix('.').chars().take(MAX_PATH).collect());
        return;
    }
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    for key in std::collections::BTreeSet::from_iter(objects.flat_map(|map| map.keys())) {
        compare(&format!("{path}.{key}"), &old[key], &new[key], fields);
    }
}

impl Cluster {
    /// The update is stored already, so a failure is only logged.
    pub async fn record_change(&self, update: Update, client: &str) {
        if update.fields.is_empty() {
            return;
        }
        let change = ServiceChange {
            time: Time::now(),
            client: client.chars().take(MAX_PATH).collect(),
            node: cnm::host_name(),
            is_rollback: update.is_rollback,
            fields: update.fields,
        };
        let name = records::of_changes(&update.service_id);
        let add = |view: &State| {
            let mut entries = records::read(view, &name).cloned().unwrap_or_default();
            let key = format!("{:020}", update.version);
            entries.insert(key, serde_json::json!(change).to_string());
            while entries.len() > MAX_UPDATES {
                entries.pop_first();
            }
            Ok(vec![(name.clone(), entries)])
        };
        if let Err(error) = self.change_records(add).await {
            tracing::warn!(service = update.service_id, client, %error, "cannot record who has updated a service");
        }
    }

    /// Returns the oldest update first.
    pub async fn service_changes(&self, service: &str) -> Result<Vec<ServiceChange>> {
        let view = self.view().await?;
        let service = find(&view.services, service)?;
        let entries = records::read(&view, &records::of_changes(&service.id));
        let texts = entries.into_iter().flat_map(|entries| entries.values());
        let changes = texts.map(|text| engine_types::from_json(text.as_bytes()));
        changes.collect()
    }
}
