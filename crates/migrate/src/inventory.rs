//! The objects that an engine has, in a form that is the same for both engines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use engine_types::id::short;
use image_name::Reference;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    Docker,
    Pontoon,
}

impl Side {
    pub fn other(self) -> Self {
        match self {
            Self::Docker => Self::Pontoon,
            Self::Pontoon => Self::Docker,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Image,
    Volume,
    Network,
    Container,
    Plugin,
    Setting,
}

impl Kind {
    pub const ALL: [Self; 6] = [
        Self::Image,
        Self::Volume,
        Self::Network,
        Self::Container,
        Self::Plugin,
        Self::Setting,
    ];

    pub fn key(self, id: &str) -> Key {
        (self, id.to_owned())
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// An object's kind and id. Objects without ids go by their names.
pub type Key = (Kind, String);

/// The value of `--leave`: `KIND:NAME`.
#[derive(Clone, Debug)]
pub struct Selector {
    pub(crate) kind: Kind,
    pub(crate) name: String,
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let usage =
            "want KIND:NAME, where KIND is container, image, volume, network, plugin or setting";
        let (kind, name) = text.split_once(':').ok_or(usage)?;
        let kind = Kind::ALL.into_iter().find(|k| k.to_string() == kind);
        Ok(Self {
            kind: kind.ok_or(usage)?,
            name: name.to_owned(),
        })
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The running engine has answered. Otherwise the inventory is from its files.
    pub is_live: bool,
    pub images: Vec<Image>,
    pub volumes: Vec<Volume>,
    /// The networks of this host alone, without `bridge`, `host` and `none`.
    pub networks: Vec<Network>,
    /// The containers that are no tasks, in the order of their last starts.
    pub containers: Vec<Container>,
    /// The plugins that the engine runs itself.
    pub plugins: Vec<Plugin>,
    pub running_tasks: Vec<String>,
    /// The host's id in its swarm.
    pub node: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    pub id: String,
    /// The digest of the configuration, which is the id everywhere but in containerd's store.
    pub config: String,
    /// Tags and digests.
    pub names: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    pub name: String,
    pub driver: String,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

impl Volume {
    pub fn is_local(&self) -> bool {
        self.driver == "local"
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    pub id: String,
    pub name: String,
    pub driver: String,
    pub ipam_driver: String,
    pub subnets: BTreeSet<IpNet>,
}

impl Network {
    /// Whether one engine cannot have both networks.
    pub fn clashes_with(&self, other: &Self) -> bool {
        let overlaps = |a: &IpNet| other.subnets.iter().any(|b| a.contains(b) || b.contains(a));
        self.id != other.id && (self.name == other.name || self.subnets.iter().any(overlaps))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plugin {
    pub id: String,
    /// With its tag.
    pub name: String,
    pub is_enabled: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub image: String,
    /// The state as `docker ps` names it. Empty if the engine is stopped.
    pub state: String,
    pub auto_remove: bool,
    pub log_driver: String,
    /// The container has interfaces from `pontoon attach`.
    pub has_interfaces: bool,
    /// Binds and volumes, by their paths in the container.
    pub mounts: BTreeMap<String, Mount>,
    /// Endpoints by the names of their networks.
    pub networks: BTreeMap<String, Endpoint>,
    pub ports: BTreeSet<Port>,
    /// Names or ids of the containers that have to run before this one can start.
    pub joins: Vec<String>,
    /// The ids of the containers that Compose starts first, and whether it waits until they are healthy.
    pub depends_on: BTreeMap<String, bool>,
    pub has_fixed_address: bool,
    pub exit_code: i64,
}

impl Container {
    pub fn is_up(&self) -> bool {
        matches!(&*self.state, "running" | "paused" | "restarting")
    }

    pub fn volumes(&self) -> impl Iterator<Item = (&String, &String)> {
        let volumes = self.mounts.iter().filter(|(_, mount)| mount.is_volume);
        volumes.map(|(path, mount)| (path, &mount.source))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    pub is_volume: bool,
    /// The volume's name, or the path on the host.
    pub source: String,
    pub is_writable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    pub ipv4: String,
    pub ipv6: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    /// The container's port and protocol, such as `80/tcp`.
    pub target: String,
    pub host_ip: String,
    pub host_port: String,
}

/// Any object, with the names by which users know it. The first is for messages.
pub struct Named {
    pub key: Key,
    pub names: Vec<String>,
}

impl Named {
    pub fn new<'a>(kind: Kind, id: &str, names: impl IntoIterator<Item = &'a String>) -> Self {
        let mut names: Vec<_> = names.into_iter().cloned().collect();
        if matches!(kind, Kind::Image | Kind::Network | Kind::Container) {
            names.push(short(id.trim_start_matches("sha256:")).to_owned());
        }
        names.push(id.to_owned());
        Self {
            key: kind.key(id),
            names,
        }
    }

    pub fn name(&self) -> &str {
        &self.names[0]
    }

    pub fn matches(&self, selector: &Selector) -> bool {
        let latest = format!("{}:latest", selector.name);
        self.key.0 == selector.kind
            && (self.names.contains(&selector.name) || self.names.contains(&latest))
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.key.0, self.name())
    }
}

impl Image {
    pub fn named(&self) -> Named {
        Named::new(Kind::Image, &self.id, &self.names)
    }
}

impl Inventory {
    pub fn objects(&self) -> Vec<Named> {
        let mut all: Vec<_> = self.images.iter().map(Image::named).collect();
        for volume in &self.volumes {
            all.push(Named::new(Kind::Volume, &volume.name, []));
        }
        for network in &self.networks {
            all.push(Named::new(Kind::Network, &network.id, [&network.name]));
        }
        for plugin in &self.plugins {
            all.push(Named::new(Kind::Plugin, &plugin.id, [&plugin.name]));
        }
        for container in &self.containers {
            all.push(Named::new(
                Kind::Container,
                &container.id,
                [&container.name],
            ));
        }
        all
    }

    pub fn keys(&self) -> BTreeSet<Key> {
        self.objects()
            .into_iter()
            .map(|object| object.key)
            .collect()
    }

    pub fn without(&self, keys: &BTreeSet<Key>) -> Self {
        let is_kept = |kind: Kind, id: &str| !keys.contains(&kind.key(id));
        let mut rest = self.clone();
        rest.images.retain(|i| is_kept(Kind::Image, &i.id));
        rest.volumes.retain(|v| is_kept(Kind::Volume, &v.name));
        rest.networks.retain(|n| is_kept(Kind::Network, &n.id));
        rest.containers.retain(|c| is_kept(Kind::Container, &c.id));
        rest.plugins.retain(|p| is_kept(Kind::Plugin, &p.id));
        rest
    }

    /// Finds a plugin by its id, or by a driver's name, which may lack `latest` and Docker Hub's prefix.
    pub fn plugin(&self, name_or_id: &str) -> Option<&Plugin> {
        let name = Reference::split(name_or_id).name();
        let mut all = self.plugins.iter();
        all.find(|plugin| plugin.id == name_or_id || Reference::split(&plugin.name).name() == name)
    }

    pub fn container(&self, name_or_id: &str) -> Option<&Container> {
        let mut all = self.containers.iter();
        all.find(|container| container.id == name_or_id || container.name == name_or_id)
    }

    pub fn network(&self, name_or_id: &str) -> Option<&Network> {
        let mut all = self.networks.iter();
        all.find(|network| network.id == name_or_id || network.name == name_or_id)
    }

    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    /// Whether this inventory has the image, under all of its names.
    pub fn has_image(&self, image: &Image) -> bool {
        let same: Vec<_> = self
            .images
            .iter()
            .filter(|own| own.config == image.config)
            .collect();
        let has_name = |name| same.iter().any(|own| own.names.contains(name));
        !same.is_empty() && image.names.iter().all(has_name)
    }

    /// Whether a container is on the network.
    pub fn uses(&self, network: &Network) -> bool {
        let mut used = self.containers.iter().flat_map(|c| c.networks.keys());
        used.any(|name| *name == network.name || *name == network.id)
    }
}
