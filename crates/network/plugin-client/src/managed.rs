//! Plugins that the engine runs (`docker plugin install`), as their callers see them.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use image_name::Reference;

/// A job that a plugin can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Volume,
    Network,
    Ipam,
    Log,
    Authorization,
}

impl Kind {
    /// Reads an entry of `Implements`, or a managed plugin's capability, which is the same in lower case.
    pub fn parse(name: &str) -> Option<Self> {
        use Kind::{Authorization, Ipam, Log, Network, Volume};
        let mut all = [Volume, Network, Ipam, Log, Authorization].into_iter();
        all.find(|kind| kind.protocol().eq_ignore_ascii_case(name))
    }

    pub(crate) fn protocol(self) -> &'static str {
        match self {
            Self::Volume => "VolumeDriver",
            Self::Network => "NetworkDriver",
            Self::Ipam => "IpamDriver",
            Self::Log => "LogDriver",
            Self::Authorization => "authz",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Managed {
    pub id: String,
    /// With its tag: `rclone:latest`.
    pub name: String,
    pub kinds: Vec<Kind>,
    pub state: State,
    pub socket: PathBuf,
    /// Time limit of a call, if the user has given one.
    pub timeout: Option<Duration>,
    pub files: Files,
    /// The host's folder below which the plugin's `/run/docker/logging` is.
    pub log_root: PathBuf,
}

#[derive(Clone, Debug, PartialEq)]
pub enum State {
    Disabled,
    /// Enabled, and expected to listen soon. Calls wait for it.
    Starting,
    /// Enabled, but it has failed to start or keeps ending. The text says why.
    Down(String),
    /// The pid tells one run from the next.
    Running(i32),
}

/// Where the host has a managed plugin's files.
#[derive(Clone, Debug, PartialEq)]
pub struct Files {
    pub rootfs: PathBuf,
    /// The folder whose mounts the host sees: its path in the plugin, and on the host.
    pub propagated: Option<(PathBuf, PathBuf)>,
}

impl Files {
    /// Splits one of the plugin's paths into a folder of the host and the rest. `None` if the path has `..`.
    pub fn locate<'a>(&self, path: &'a Path) -> Option<(&Path, &'a Path)> {
        if path.components().any(|part| part == Component::ParentDir) {
            return None;
        }
        if let Some((inside, on_host)) = &self.propagated
            && let Ok(rest) = path.strip_prefix(inside)
        {
            return Some((on_host, rest));
        }
        Some((&self.rootfs, path.trim_prefix("/")))
    }
}

impl Managed {
    /// Whether a user means this plugin by `name`: by its id, or by its name with or without `latest` and Docker Hub's prefix.
    pub fn is_called(&self, name: &str) -> bool {
        name == self.id || name == self.name || Reference::split(name).name() == self.name
    }
}

#[test]
fn paths_of_a_plugin_lead_to_its_own_folders() {
    let files = Files {
        rootfs: "/p/rootfs".into(),
        propagated: Some(("/mnt/".into(), "/p/propagated-mount".into())),
    };
    for (path, expected) in [
        ("/mnt/a", Some("/p/propagated-mount/a")),
        ("/mnt2/a", Some("/p/rootfs/mnt2/a")),
        ("data", Some("/p/rootfs/data")),
        ("/mnt/../../etc", None),
    ] {
        let found = files.locate(path.as_ref());
        let found = found.map(|(folder, rest)| folder.join(rest));
        assert_eq!(found, expected.map(PathBuf::from), "{path}");
    }
}
