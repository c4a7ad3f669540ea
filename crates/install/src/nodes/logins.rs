//! Remembers how this user has reached each node. That is not stored in the swarm, because an alias of ssh works only here.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

/// Stands for the host that runs the command. No destination of ssh has a space.
pub const THIS_HOST: &str = "this host";

#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    pub host: String,
    pub ssh_arguments: Vec<String>,
}

impl disk::json::Record for Login {
    const FORMAT: u32 = 1;
}

impl Login {
    pub fn at(host: &str) -> Self {
        Self {
            host: host.into(),
            ssh_arguments: Vec::new(),
        }
    }

    /// The next command may run in another folder, so files in the options get their whole paths.
    pub fn with_options(host: &str, ssh_arguments: &[String]) -> Self {
        let absolute = |argument: &str| {
            let (key, file) = argument
                .split_once('=')
                .filter(|(key, _)| key.to_lowercase().ends_with("file"))?;
            Some(format!(
                "{key}=\"{}\"",
                std::fs::canonicalize(file).ok()?.display()
            ))
        };
        Self {
            host: host.into(),
            ssh_arguments: ssh_arguments
                .iter()
                .map(|argument| absolute(argument).unwrap_or_else(|| argument.clone()))
                .collect(),
        }
    }

    /// Returns the options with which a host of this name was last added.
    pub fn named(host: &str) -> Self {
        let mut files = Vec::from_iter(
            folder()
                .into_iter()
                .flat_map(std::fs::read_dir)
                .flatten()
                .flatten(),
        );
        files.sort_by_key(|file| file.metadata().and_then(|file| file.modified()).ok());
        let mut saved = files
            .iter()
            .filter_map(|file| disk::json::load::<Self>(&file.path()).ok()?);
        let last = saved.rfind(|login| {
            login.host.trim_start_matches("ssh://") == host.trim_start_matches("ssh://")
        });
        Self {
            host: host.into(),
            ssh_arguments: last.map_or_default(|login| login.ssh_arguments),
        }
    }

    /// Like [`Self::named`], but `localhost` needs no ssh.
    pub fn named_or_here(host: &str) -> Self {
        if host == "localhost" {
            return Self::at(THIS_HOST);
        }
        Self::named(host)
    }

    /// Returns the way to the host of the daemon at `url`, if that shows it.
    pub fn of_daemon(url: &str) -> Option<Self> {
        if url.starts_with("unix://") {
            return Some(Self::at(THIS_HOST));
        }
        url.starts_with("ssh://").then(|| Self::named(url))
    }

    pub fn load(node_id: &str) -> Result<Option<Self>> {
        let Some(path) = path(node_id) else {
            return Ok(None);
        };
        disk::json::load(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    pub fn save(&self, node_id: &str) -> Result<()> {
        let path = path(node_id).context("HOME is not set")?;
        let save = || {
            disk::create_dirs(path.parent().unwrap_or(&path), 0o700)?;
            disk::json::save(&path, self, disk::Survives::PowerCut)
        };
        save().with_context(|| format!("cannot write {}", path.display()))
    }
}

fn folder() -> Option<PathBuf> {
    let folder = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|folder| folder.is_absolute())
    };
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join("pontoon/nodes"))
}

fn path(node_id: &str) -> Option<PathBuf> {
    // The id comes from the node, and must not lead into another folder.
    let name = node_id.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    Some(folder()?.join(format!("{name}.json")))
}
