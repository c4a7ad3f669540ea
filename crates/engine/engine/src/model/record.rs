//! A container's record: everything that is stored about it, as one JSON value.

use std::collections::BTreeMap;

use engine_types::{PortMap, PortSet, Time, container, ports};
use serde::{Deserialize, Serialize};

use crate::model::log_options::{Options, UNLIMITED};
use crate::model::mount::ContainerMount;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Without the leading slash that Docker shows.
    pub name: String,
    pub created: Time,
    pub image_id: String,
    /// Diff ids of the image's layers, bottom first. They stay on disk as long as the container exists.
    pub layers: Vec<String>,
    pub config: container::Config,
    pub host_config: container::HostConfig,
    /// The keys of the labels that the image has added to `config`.
    pub image_labels: Vec<String>,
    /// The networks to connect to, by the name that the user gave. `cnm` allocates addresses from this at each start. A
    /// request has its network's id once the container has joined it: see `network/reference.rs`.
    pub networks: BTreeMap<String, cnm::ConnectRequest>,
    /// Interfaces that `pontoon attach` has added.
    pub interfaces: Vec<cnm::model::AttachedInterface>,
    /// The container belongs to a swarm task. The swarm announces its names and restarts it.
    pub managed: bool,
    pub mounts: Vec<ContainerMount>,
    pub state: State,
    pub restart_count: i64,
    /// The ports that Docker had published, with the host ports that it chose. They replace
    /// [`Self::published_ports`] after a migration, until a user stops the container.
    pub former_ports: Option<PortMap>,
    /// A `json-file` log without `max-size` rotates. Containers that Docker or a release up to 0.6.0 has created lack this mark.
    pub has_default_log_limit: bool,
}

/// `State` of `docker inspect`, and what restart policies need to know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub running: bool,
    pub paused: bool,
    /// It has ended, and its restart policy will start it again.
    pub restarting: bool,
    pub removing: bool,
    pub oom_killed: bool,
    pub pid: i32,
    pub exit_code: i64,
    pub error: String,
    pub started_at: Time,
    pub finished_at: Time,
    /// A user stopped or killed it. Only the policy `always` starts it again, and only when the daemon starts.
    pub manually_stopped: bool,
    /// No restart policy starts the container when the daemon starts. A migration sets this, and
    /// the next start clears it.
    pub held: bool,
    pub health: Option<container::Health>,
}

impl State {
    /// Docker's `State.Status`.
    pub fn status(&self) -> &'static str {
        match self {
            Self { paused: true, .. } => "paused",
            Self {
                restarting: true, ..
            } => "restarting",
            Self { running: true, .. } => "running",
            Self { removing: true, .. } => "removing",
            _ if self.started_at.is_zero() && self.error.is_empty() => "created",
            _ if self.started_at.is_zero() && self.finished_at.is_zero() => "created",
            _ => "exited",
        }
    }

    /// The state as the API shows it.
    pub fn for_api(&self) -> container::State {
        container::State {
            status: self.status().to_owned(),
            running: self.running || self.restarting,
            paused: self.paused,
            restarting: self.restarting,
            oom_killed: self.oom_killed,
            dead: false,
            pid: i64::from(self.pid),
            exit_code: self.exit_code,
            error: self.error.clone(),
            started_at: self.started_at.as_str().to_owned(),
            finished_at: self.finished_at.as_str().to_owned(),
            health: self.health.clone(),
        }
    }
}

/// A container's ports, stored as ranges beside the record.
#[derive(Default, Serialize, Deserialize)]
struct StoredPorts {
    #[serde(with = "ports::as_ranges")]
    exposed: Option<PortSet>,
    #[serde(with = "ports::as_ranges")]
    bindings: Option<PortMap>,
}

impl Record {
    /// The labels that the user has given. Only these count for policies: an image must not give itself rights.
    pub fn own_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.config.labels.clone().unwrap_or_default();
        labels.retain(|key, _| !self.image_labels.contains(key));
        labels
    }

    /// `HostConfig` without the invalid addresses that older releases stored. As blanks, they would mean all addresses to a
    /// tool that creates the container again.
    pub fn shown_host_config(&self) -> container::HostConfig {
        let mut host = self.host_config.clone();
        if let Some(servers) = &mut host.dns {
            servers.retain(|server| !server.is_invalid());
        }
        if let Some(ports) = &mut host.port_bindings {
            let valid = ports.iter().filter_map(|(port, bindings)| {
                let Some(mut bindings) = bindings.clone().filter(|all| !all.is_empty()) else {
                    return Some((port, bindings));
                };
                bindings.retain(|binding| !binding.host_ip.is_invalid());
                (!bindings.is_empty()).then_some((port, Some(bindings)))
            });
            *ports = valid.collect();
        }
        host
    }

    pub fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let mut record = self.clone();
        let ports = StoredPorts {
            exposed: record.config.exposed_ports.take(),
            bindings: record.host_config.port_bindings.take(),
        };
        engine_types::to_json_verbatim(&(record, ports))
    }

    /// Adds to an encoded record the fields that a newer version has put into the `stored` one.
    pub fn keep_unknown(encoded: Vec<u8>, stored: &[u8]) -> Vec<u8> {
        disk::json::keep_unknown::<(Self, StoredPorts)>(encoded, stored)
    }

    /// Reads a record. Older versions stored each port on its own, inside the record.
    pub fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        if bytes.starts_with(b"{") {
            return serde_json::from_slice(bytes);
        }
        let (mut record, ports): (Self, StoredPorts) = serde_json::from_slice(bytes)?;
        record.config.exposed_ports = ports.exposed;
        record.host_config.port_bindings = ports.bindings;
        Ok(record)
    }

    /// Makes the entry `name` of the networks refer to the network with this id from now on.
    pub fn remember_network(&mut self, name: &str, id: &str) {
        if let Some(request) = self.networks.get_mut(name)
            && !cnm::model::is_predefined(name)
        {
            id.clone_into(&mut request.network);
        }
    }

    /// The command line: entrypoint, then command.
    pub fn argv(&self) -> Vec<String> {
        let part = |part: &container::StrSlice| part.clone().unwrap_or_default();
        let mut argv = part(&self.config.entrypoint);
        argv.extend(part(&self.config.cmd));
        argv
    }

    /// `HostConfig.NetworkMode`, parsed. Any text without a special meaning is the name of a network.
    pub fn network_mode(&self) -> NetworkMode<'_> {
        match self.host_config.network_mode.as_str() {
            "host" => NetworkMode::Host,
            "none" => NetworkMode::None,
            mode => match mode.strip_prefix("container:") {
                Some(other) => NetworkMode::Container(other),
                None => NetworkMode::Network(mode),
            },
        }
    }

    /// The ports to publish: the bindings and, with `-P`, each exposed port on a free port of the host.
    pub fn published_ports(&self) -> PortMap {
        let mut ports = self.host_config.port_bindings.clone().unwrap_or_default();
        if self.host_config.publish_all_ports {
            for port in self.exposed_ports() {
                if ports.get(&port).is_none() {
                    ports.insert(&port, None);
                }
            }
        }
        ports
    }

    pub fn exposed_ports(&self) -> Vec<String> {
        let exposed = self.config.exposed_ports.iter();
        exposed.flat_map(PortSet::names).collect()
    }

    /// Whether both belong to the same service of a Compose project.
    pub fn precedes(&self, new: &Self) -> bool {
        ["com.docker.compose.project", "com.docker.compose.service"]
            .iter()
            .all(|key| {
                let value = |record: &Self| record.config.labels.as_ref()?.get(*key).cloned();
                value(self).is_some() && value(self) == value(new)
            })
    }

    /// Whether the container has run with a bind of this folder, of the kind that creates a missing source.
    pub fn has_run_with_folder(&self, source: &str) -> bool {
        let binds = |mount: &ContainerMount| mount.is_recreated && mount.point.source == source;
        !self.state.started_at.is_zero() && self.mounts.iter().any(binds)
    }

    /// Returns the log's settings, with `max-size=-1` for a container that has no default limit. `inspect` leaves that option
    /// out, so that a copy of the container rotates.
    pub fn log_config(&self) -> container::LogConfig {
        let mut log = self.host_config.log_config.clone();
        let has_size = !Options::new(&log).text("max-size").is_empty();
        if log.r#type == "json-file" && !has_size && !self.has_default_log_limit {
            let options = log.config.get_or_insert_default();
            options.insert("max-size".to_owned(), UNLIMITED.to_owned());
        }
        log
    }

    /// Whether `docker logs` works: not for the driver `none`, and not with `cache-disabled`.
    pub fn keeps_readable_log(&self) -> bool {
        let log = &self.host_config.log_config;
        let is_file = matches!(log.r#type.as_str(), "json-file" | "local");
        let disabled = Options::new(log).bool("cache-disabled");
        log.r#type != "none" && (is_file || !matches!(disabled, Ok(Some(true))))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkMode<'a> {
    Host,
    None,
    Container(&'a str),
    Network(&'a str),
}

#[cfg(test)]
mod tests {
    use engine_types::container::PortBinding;

    use super::*;

    #[test]
    fn invalid_addresses_of_older_records_stay_stored_and_are_not_shown() {
        let older = serde_json::json!([
            {"host_config": {"Dns": ["pihole"]}},
            {"exposed": [["8000-8001/tcp", 1, {}], ["http", 1, {}]], "bindings": [["80", 1, [{"HostIp": "localhost"}]]]},
        ]);
        let read = Record::decode(older.to_string().as_bytes()).unwrap();
        let read = Record::decode(&read.encode().unwrap()).unwrap();
        // A blank would let the container start, with its port on all addresses.
        let published = cnm::ports::published(&read.published_ports()).unwrap();
        assert_eq!(published[0].host_ip, "localhost");
        let host = serde_json::json!(read.shown_host_config());
        assert_eq!(read.host_config.dns.unwrap(), ["pihole"]);
        assert_eq!(host["Dns"].to_string(), "[]");
        assert_eq!(host["PortBindings"].to_string(), "{}");
        let exposed = serde_json::json!(read.config.exposed_ports).to_string();
        assert_eq!(exposed, r#"{"8000/tcp":{},"8001/tcp":{}}"#);
    }

    #[test]
    fn port_ranges_are_stored_short_and_older_records_are_read() {
        let port = |p: u16| {
            let binding = PortBinding {
                host_ip: "".into(),
                host_port: p.to_string(),
            };
            (format!("{p}/tcp"), Some(vec![binding]))
        };
        let bindings: PortMap = (20_000..36_200).map(port).collect();
        let mut record = Record::default();
        record.config.exposed_ports =
            Some(bindings.names().map(|p| (p, Default::default())).collect());
        record.host_config.port_bindings = Some(bindings);
        let stored = record.encode().unwrap();
        assert!(stored.len() < 5_000, "{} bytes", stored.len());
        for stored in [stored, serde_json::to_vec(&record).unwrap()] {
            let read = Record::decode(&stored).unwrap();
            assert_eq!(read.config.exposed_ports, record.config.exposed_ports);
            assert_eq!(
                read.host_config.port_bindings,
                record.host_config.port_bindings
            );
        }
    }
}
