//! An object of any kind, and changes of objects.

use std::sync::Arc;

use prost::Message as _;
use swarm_wire::pb;
use swarm_wire::pb::store_action::Target;

/// Calls a macro with all kinds of objects, each with the name of its map in `State` and in snapshots. Changes are reported in
/// this order, so objects come after those they refer to.
macro_rules! for_all_kinds {
    ($callback:ident) => {
        $callback! {
            Cluster clusters,
            Network networks,
            Node nodes,
            Service services,
            Task tasks,
            Secret secrets,
            Config configs,
            Extension extensions,
            Resource resources,
            Volume volumes,
        }
    };
}
pub(crate) use for_all_kinds;

/// A change of one object.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Created(Object),
    Updated { old: Object, new: Object },
    Removed(Object),
}

impl Change {
    /// Returns the object after the change, or the removed one.
    pub fn object(&self) -> &Object {
        match self {
            Self::Created(object) | Self::Removed(object) | Self::Updated { new: object, .. } => {
                object
            }
        }
    }
}

macro_rules! define_objects {
    ($($kind:ident $map:ident),* $(,)?) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind { $($kind),* }

        /// One object of any kind.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Object { $($kind(Arc<pb::$kind>)),* }

        $(impl From<pb::$kind> for Object {
            fn from(object: pb::$kind) -> Self { Self::$kind(Arc::new(object)) }
        })*

        impl Object {
            pub fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind),* }
            }
            pub fn id(&self) -> &str {
                match self { $(Self::$kind(object) => &object.id),* }
            }
            pub fn meta(&self) -> Option<&pb::Meta> {
                match self { $(Self::$kind(object) => object.meta.as_ref()),* }
            }
            pub fn encoded_len(&self) -> usize {
                match self { $(Self::$kind(object) => object.encoded_len()),* }
            }
            pub(crate) fn meta_mut(&mut self) -> &mut pb::Meta {
                match self {
                    $(Self::$kind(object) => Arc::make_mut(object).meta.get_or_insert_default()),*
                }
            }
            /// Creates an object with nothing but its id, which is enough to remove it.
            pub(crate) fn with_id(kind: Kind, id: &str) -> Self {
                match kind {
                    $(Kind::$kind => pb::$kind { id: id.to_owned(), ..Default::default() }.into()),*
                }
            }
            pub(crate) fn into_target(self) -> Target {
                match self { $(Self::$kind(object) => Target::$kind(Arc::unwrap_or_clone(object))),* }
            }
            pub(crate) fn from_target(target: Target) -> Self {
                match target { $(Target::$kind(object) => object.into()),* }
            }
        }
    };
}

for_all_kinds!(define_objects);

impl Object {
    /// Returns the object's name and labels. Those of a task are its service's.
    pub fn annotations(&self) -> Option<&pb::Annotations> {
        match self {
            Self::Node(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Cluster(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Network(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Service(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Secret(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Config(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Volume(o) => o.spec.as_ref()?.annotations.as_ref(),
            Self::Task(o) => o.service_annotations.as_ref(),
            Self::Resource(o) => o.annotations.as_ref(),
            Self::Extension(o) => o.annotations.as_ref(),
        }
    }

    /// Returns the name that no other object of its kind may have, in lower case, as SwarmKit compares names. Nodes and tasks
    /// have none.
    pub(crate) fn unique_name(&self) -> Option<String> {
        let has_one = !matches!(self, Self::Node(_) | Self::Task(_));
        let annotations = self.annotations().filter(|_| has_one)?;
        Some(annotations.name.to_lowercase())
    }
}
