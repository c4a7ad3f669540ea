//! Whether IPv6 clients reach the published ports of services although the ingress network has only IPv4.
//!
//! The cluster's spec has the label. The leader copies it into the node object of each session, because workers get no cluster.

use swarm_wire::pb;

pub const LABEL: &str = "pontoon.ipv6-clients";

/// Returns `None` without the label, which counts as off.
pub fn read(annotations: Option<&pb::Annotations>) -> Option<bool> {
    Some(annotations?.labels.get(LABEL)? == "true")
}

pub fn of_cluster(cluster: &pb::Cluster) -> Option<bool> {
    read(cluster.spec.as_ref()?.annotations.as_ref())
}

pub fn write(annotations: &mut Option<pb::Annotations>, is_on: bool) {
    let labels = &mut annotations.get_or_insert_default().labels;
    labels.insert(LABEL.into(), is_on.to_string());
}
