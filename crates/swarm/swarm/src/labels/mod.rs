//! The labels in which Pontoon keeps its own state on the cluster, on nodes and on their engines.
//!
//! They are no protobuf fields, because Docker's managers would drop those, and a manager of an older release does not lead once it
//! has seen a field that it does not know.

mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use ipnet::IpNet;
use swarm_wire::pb;

pub(crate) use self::values::hex_key;
pub use self::values::{Approval, Phase, Report, Switch, Value};

type Labels = BTreeMap<String, String>;

/// On the cluster.
pub const SWITCH: Label<Switch> = Label::new("pontoon.anywhere.switch");
/// On the cluster: when a command has last ended the phase On, in milliseconds since 1970.
pub const LAST_OFF: Label<u64> = Label::new("pontoon.anywhere.last-off");
/// On the cluster: whether overlay traffic with a public address has to take the tunnel.
pub const ENCRYPTION: Label<bool> = Label::new("pontoon.encryption");
/// On an engine: why the node gets no gossip keys until the tunnel is on.
pub const WAIT_REASON: Label<String> = Label::new("pontoon.encryption.waits");
/// On an engine: the switch that the node keeps on, although restored managers have it off.
pub const KEPT_SWITCH: Label<Switch> = Label::new("pontoon.anywhere.kept");
/// On an engine, the node's number in the tunnel. On the cluster, where the search for a free one begins.
pub const NUMBER: Label<u16> = Label::new("pontoon.anywhere.number");
/// On the cluster: whether IPv6 clients reach published ports although the ingress network has only IPv4. The leader copies it into
/// the node object of each session, because workers get no cluster.
pub const IPV6_CLIENTS: Label<bool> = Label::new("pontoon.ipv6-clients");
/// On the cluster: the Lamport time of the newest key that somebody knows who should not. The leader rotates until none is left.
pub const REVOKED_KEYS: Label<u64> = Label::new("pontoon.revoked-network-keys");
/// On the cluster: the beginning of the name of each `LimitedToken`.
pub(crate) const JOIN_TOKEN: &str = "pontoon.join-token.";
/// On a node.
pub const EXPIRED_CERTIFICATE: Label<Approval> = Label::new("pontoon.expired-certificate");
/// On an engine.
pub const TUNNEL: Label<Report> = Label::new("pontoon.anywhere.tunnel");
/// On an engine: the networks of its host, which default subnets avoid.
pub const HOST_NETWORKS: Label<Vec<IpNet>> = Label::new("pontoon.host-networks");
/// On an engine: whether managers may use its API.
pub const MANAGER_ACCESS: Label<bool> = Label::new("pontoon.manager-access");
/// On an engine: its id, which belongs to its data root. A manager of 0.6.0 takes a node without it for an old one.
pub const ENGINE_ID: Label<String> = Label::new("pontoon.engine-id");

/// On an engine: the paths of its host's devices, and its CDI devices.
pub const NODE_DEVICES: Label<BTreeSet<String>> = Label::new("pontoon.node-devices");

/// On a task: the image to which its service would roll back.
pub const ROLLBACK_IMAGE: &str = "pontoon.rollback-image";
/// On a task: its [`Marks`](crate::homes::Marks), in JSON.
pub(crate) const DATA_MARKS: &str = "pontoon.data";

fn is_internal(name: &str) -> bool {
    let names = [
        SWITCH.name,
        LAST_OFF.name,
        ENCRYPTION.name,
        WAIT_REASON.name,
        KEPT_SWITCH.name,
        NUMBER.name,
        IPV6_CLIENTS.name,
        REVOKED_KEYS.name,
        EXPIRED_CERTIFICATE.name,
        TUNNEL.name,
        HOST_NETWORKS.name,
        MANAGER_ACCESS.name,
        ENGINE_ID.name,
        NODE_DEVICES.name,
        ROLLBACK_IMAGE,
        DATA_MARKS,
    ];
    names.contains(&name) || name.starts_with(JOIN_TOKEN)
}

/// Removes the internal labels, which the Engine API does not show.
pub fn hide(labels: &mut Labels) {
    labels.retain(|name, _| !is_internal(name));
}

/// Adds the hidden labels of a stored object to the spec that a client has sent for it.
pub fn keep_hidden(stored: &impl Labelled, next: &mut impl Labelled) {
    for (name, text) in stored.labels().into_iter().flatten() {
        if is_internal(name) {
            let labels = next.labels_mut();
            labels.entry(name.clone()).or_insert_with(|| text.clone());
        }
    }
}

/// Adds the cluster's labels that its next spec does not mention, and undoes changes of those that only the leader writes.
pub(crate) fn carry_over(stored: &pb::Cluster, next: &mut pb::ClusterSpec) {
    let next = next.labels_mut();
    next.remove(LAST_OFF.name);
    next.remove(NUMBER.name);
    for name in [
        SWITCH.name,
        LAST_OFF.name,
        ENCRYPTION.name,
        NUMBER.name,
        IPV6_CLIENTS.name,
        REVOKED_KEYS.name,
    ] {
        if let Some(text) = stored.labels().and_then(|labels| labels.get(name)) {
            next.entry(name.into()).or_insert_with(|| text.clone());
        }
    }
}

pub struct Label<T> {
    pub name: &'static str,
    value: PhantomData<T>,
}

impl<T: Value> Label<T> {
    const fn new(name: &'static str) -> Self {
        Self {
            name,
            value: PhantomData,
        }
    }

    pub fn is_set(&self, object: &impl Labelled) -> bool {
        object
            .labels()
            .is_some_and(|labels| labels.contains_key(self.name))
    }

    /// Returns `None` if the label is missing or cannot be read.
    pub fn get(&self, object: &impl Labelled) -> Option<T> {
        T::decode(object.labels()?.get(self.name)?)
    }

    pub fn set(&self, object: &mut impl Labelled, value: &T) {
        let text = object.labels_mut().entry(self.name.into()).or_default();
        *text = value.encode(text);
    }

    pub fn remove(&self, object: &mut impl Labelled) {
        if self.is_set(object) {
            object.labels_mut().remove(self.name);
        }
    }

    /// Returns the name and the text for a new object.
    pub fn with(&self, value: &T) -> (String, String) {
        (self.name.into(), value.encode(""))
    }
}

pub trait Labelled {
    fn labels(&self) -> Option<&Labels>;
    fn labels_mut(&mut self) -> &mut Labels;
}

impl<T: Labelled + Default> Labelled for Option<T> {
    fn labels(&self) -> Option<&Labels> {
        self.as_ref()?.labels()
    }

    fn labels_mut(&mut self) -> &mut Labels {
        self.get_or_insert_default().labels_mut()
    }
}

/// Names the optional fields that lead to an object's labels.
macro_rules! labelled {
    ($object:ty: $($field:ident).+) => {
        impl Labelled for $object {
            fn labels(&self) -> Option<&Labels> {
                Some(&self$(.$field.as_ref()?)+.labels)
            }

            fn labels_mut(&mut self) -> &mut Labels {
                &mut self$(.$field.get_or_insert_default())+.labels
            }
        }
    };
}

labelled!(pb::Cluster: spec.annotations);
labelled!(pb::ClusterSpec: annotations);
labelled!(pb::NodeSpec: annotations);
labelled!(pb::NodeDescription: engine);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_outlasts_a_users_spec_and_keeps_the_fields_of_a_later_release() {
        let mut stored = pb::Cluster::default();
        stored.labels_mut().insert(
            SWITCH.name.into(),
            r#"{"Phase":"on","Port":1,"TcpPort":2,"Later":3}"#.into(),
        );
        LAST_OFF.set(&mut stored, &5);
        REVOKED_KEYS.set(&mut stored, &6);
        let mut next = pb::ClusterSpec::default();
        LAST_OFF.set(&mut next, &9);
        carry_over(&stored, &mut next);
        assert_eq!(next.labels(), stored.labels());

        let changed = Switch {
            port: 7,
            ..SWITCH.get(&next).unwrap()
        };
        SWITCH.set(&mut next, &changed);
        assert_eq!(SWITCH.get(&next), Some(changed));
        assert!(next.labels_mut()[SWITCH.name].contains(r#""Later":3"#));
        hide(next.labels_mut());
        assert_eq!(*next.labels_mut(), Labels::new());
    }

    #[test]
    fn a_client_neither_sees_nor_removes_a_join_token() {
        let token = format!("{JOIN_TOKEN}abc");
        let mut stored = pb::ClusterSpec::default();
        for name in [&*token, "pontoon.relay", "zone"] {
            stored.labels_mut().insert(name.into(), "text".into());
        }
        let mut next = stored.clone();
        hide(next.labels_mut());
        assert_eq!(
            Vec::from_iter(next.labels_mut().keys()),
            ["pontoon.relay", "zone"]
        );
        next.labels_mut().remove("zone");
        keep_hidden(&stored, &mut next);
        assert_eq!(
            Vec::from_iter(next.labels_mut().keys()),
            [&*token, "pontoon.relay"]
        );
    }
}
