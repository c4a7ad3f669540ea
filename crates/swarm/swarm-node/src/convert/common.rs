//! Conversions that several objects need.

use std::collections::BTreeMap;

use engine_types::{Time, swarm};
use swarm_wire::pb;
use swarm_wire::prost_types::{Duration, Timestamp};

pub fn annotations_json(a: Option<&pb::Annotations>) -> swarm::Annotations {
    let a = a.cloned().unwrap_or_default();
    swarm::Annotations {
        name: a.name,
        labels: Some(a.labels),
    }
}

pub fn annotations_pb(a: swarm::Annotations) -> Option<pb::Annotations> {
    Some(pb::Annotations {
        name: a.name,
        labels: a.labels.unwrap_or_default(),
        indices: Vec::new(),
    })
}

pub fn meta_json(meta: Option<&pb::Meta>) -> swarm::Meta {
    let Some(meta) = meta else {
        return swarm::Meta::default();
    };
    swarm::Meta {
        version: swarm::Version {
            index: meta.version.map_or(0, |v| v.index),
        },
        created_at: time_json(meta.created_at.as_ref()),
        updated_at: time_json(meta.updated_at.as_ref()),
    }
}

pub fn time_json(t: Option<&Timestamp>) -> Time {
    t.map_or_else(Time::default, |t| Time::from_unix(t.seconds, t.nanos))
}

/// In nanoseconds, like Go's `time.Duration`.
pub fn duration_json(d: Option<&Duration>) -> i64 {
    d.map_or(0, |d| {
        d.seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(i64::from(d.nanos))
    })
}

pub fn duration_pb(nanos: i64) -> Duration {
    // The remainder is below 10^9 and fits.
    Duration {
        seconds: nanos / 1_000_000_000,
        nanos: (nanos % 1_000_000_000) as i32,
    }
}

pub fn driver_json(d: Option<&pb::Driver>) -> Option<swarm::Driver> {
    d.map(|d| swarm::Driver {
        name: d.name.clone(),
        options: some_map(&d.options),
    })
}

pub fn driver_pb(d: Option<swarm::Driver>) -> Option<pb::Driver> {
    d.map(|d| pb::Driver {
        name: d.name,
        options: d.options.unwrap_or_default(),
    })
}

/// `None` if the list is empty, which leaves the field out like Go's `omitempty`.
pub fn some<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

/// `None` if the map is empty.
pub fn some_map<V: Clone>(map: &BTreeMap<String, V>) -> Option<BTreeMap<String, V>> {
    (!map.is_empty()).then(|| map.clone())
}

/// Converts a list; `None` if it is empty.
pub fn each<A, B>(list: &[A], f: impl Fn(&A) -> B) -> Option<Vec<B>> {
    (!list.is_empty()).then(|| list.iter().map(f).collect())
}
