//! The daemon's settings: flags and daemon.json, merged and checked like dockerd does.
//!
//! ```text
//!   flags ──────► Options (text, by key) ──► Settings (typed and checked)
//!   daemon.json ─►        ▲                      ▲
//!       file, flags       │ options              │ network, containers, registries, tls
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::ArgMatches;
use cnm::driver::Firewall;
use engine_types::swarm::GenericResource;
use ipnet::IpNet;

mod cluster_store;
mod containers;
mod discovery;
pub mod dockerd;
pub mod edit;
pub mod environment_file;
mod file;
pub mod flags;
pub mod kept;
mod mesh;
mod network;
mod options;
pub mod proxies;
mod registries;
mod swarm_store;
mod tls;
pub mod unit;

pub use self::cluster_store::ClusterStore;
use self::flags::{FLAGS, Flag, Support};
pub use self::mesh::Mesh;
pub use self::network::SubnetLease;
use self::options::Options;
pub use self::swarm_store::SwarmStore;
pub use self::tls::Tls;
use crate::{data_root, listen};

/// Pontoon's own file, and Docker's. That one counts unless the user wrote settings into the first.
pub const CONFIG_FILES: [&str; 2] = ["/etc/pontoon/daemon.json", "/etc/docker/daemon.json"];
pub const DATA_ROOT: &str = "/var/lib/pontoon";

#[derive(Clone, Debug)]
pub struct Settings {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    pub pidfile: PathBuf,
    /// Where the API listens: `unix:///path`, `tcp://host:port` or `fd://`.
    pub hosts: Vec<String>,
    /// Where the whole swarm is served as one engine.
    pub swarm_endpoints: Vec<String>,
    /// Managers may use this node's API. `None` if the user has not said.
    pub manager_access: Option<bool>,
    pub tunnel_excluded_interfaces: Vec<String>,
    /// For all TCP sockets of the API.
    pub tls: Option<Tls>,
    /// Where to serve `/metrics`.
    pub metrics_address: Option<String>,
    /// Group that may use the unix socket.
    pub group: String,
    pub debug: bool,
    pub log_level: String,
    pub log_json: bool,
    pub bridge: cnm::DefaultBridge,
    pub mtu: u32,
    pub address_pools: Vec<ipam::DefaultPool>,
    pub excluded_subnets: Vec<IpNet>,
    pub dns: Vec<String>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    pub host_gateway: Vec<IpAddr>,
    pub firewall: Firewall,
    /// Let containers' packets pass the host's own firewall.
    pub firewall_accept: bool,
    /// Host address of published ports that name none.
    pub publish_address: IpAddr,
    pub ingress_address: IpAddr,
    /// Run a process that forwards published ports which the kernel cannot translate.
    pub userland_proxy: bool,
    /// Carry packets between hosts past bridges and VXLAN devices.
    pub fast_path: bool,
    /// Record flows also while nobody asks for them.
    pub flows: bool,
    /// How long other hosts keep this one's containers while the daemon is away.
    pub away_grace: Duration,
    pub docker_esp: bool,
    /// Default options of new networks, by driver.
    pub network_options: BTreeMap<String, BTreeMap<String, String>>,
    pub labels: Vec<String>,
    pub generic_resources: Vec<GenericResource>,
    pub cgroup_parent: String,
    /// OCI runtimes, name to path.
    pub runtimes: BTreeMap<String, String>,
    pub default_runtime: String,
    /// The user has chosen no default runtime.
    pub prefers_crun: bool,
    /// The daemon is the installed service, and no setting accepts a runc with known escapes.
    pub refuses_escapes: bool,
    pub crun_under_systemd: bool,
    pub container_defaults: engine::Defaults,
    pub seccomp_profile: String,
    pub registries: registry::Settings,
    pub transfers: engine::Transfers,
    pub plugin_dirs: Vec<PathBuf>,
    pub authorization_plugins: Vec<String>,
    pub device_specs: Vec<PathBuf>,
    pub subnet_lease: Option<SubnetLease>,
    pub swarm_advertise_addr: Option<String>,
    pub discovery: Option<swarm_node::discovery::Discovery>,
    pub swarm_store: Option<SwarmStore>,
    /// Shares networks with other hosts without a swarm.
    pub cluster_store: Option<ClusterStore>,
    pub mesh: Option<Mesh>,
    /// The keys that are not [kept], because a flag or daemon.json sets them.
    pub given_keys: Vec<&'static str>,
    /// Describes each [kept setting](kept) that applies.
    pub kept: Vec<String>,
    /// Problems to log once the log is open.
    pub warnings: Vec<String>,
}

impl Settings {
    pub fn read(matches: &ArgMatches) -> Result<Self> {
        Self::read_with_defaults(matches, CONFIG_FILES)
    }

    /// The settings of a daemon with these flags, if it would start with them.
    pub fn with_flags<'a>(flags: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let matches = flags::command().try_get_matches_from(["daemon"].into_iter().chain(flags))?;
        let settings = Self::read(&matches)?;
        settings.check_networks()?;
        Ok(settings)
    }

    /// Reads the flags and `--config-file`, or else one of the default files.
    fn read_with_defaults(matches: &ArgMatches, defaults: [&str; 2]) -> Result<Self> {
        let mut options = flags::given(matches);
        let config_file = options.value("config-file");
        let must_exist = config_file.is_some();
        let mut warnings = Vec::new();
        let path = config_file.unwrap_or_else(|| default_file(defaults, &mut warnings).into());
        let root_flags = ROOT_KEYS.map(|key| options.is_set(key));
        let without_effect = file::merge(&mut options, Path::new(&path), must_exist)
            .with_context(|| format!("unable to configure the Docker daemon with file {path}"))?;
        warnings.extend(without_effect);
        if !must_exist && path == defaults[1] && root_flags == [false; 2] {
            warnings.extend(drop_dockers_root(&mut options, &path));
        }
        warnings.extend(check_support(&options)?);
        Self::parse(options, warnings)
    }

    /// Fails where the daemon would, once it sets up its networks.
    pub fn check_networks(&self) -> Result<()> {
        Ok(cnm::check_config(&cnm::Config {
            bridge: self.bridge.clone(),
            mtu: self.mtu,
            default_address_pools: self.address_pools.clone(),
            excluded: self.excluded_subnets.clone(),
            dns: self.dns.clone(),
            ..cnm::Config::default()
        })?)
    }

    /// Returns the warnings about the files that the settings name, or why the daemon cannot use them.
    pub fn check_files(&self) -> Result<Vec<String>> {
        let Some(Mesh { password_file, .. }) = &self.mesh else {
            return Ok(Vec::new());
        };
        let flag = format!("--mesh-password-file {}", password_file.display());
        let flaws = ::mesh::check_password_file(password_file);
        let flaws = flaws.map_err(|error| error.context(format!("cannot use {flag}")))?;
        Ok(flaws.iter().map(|flaw| format!("{flag}: {flaw}")).collect())
    }

    fn parse(mut options: Options, mut warnings: Vec<String>) -> Result<Self> {
        let former_root = options
            .non_empty("graph")
            .unwrap_or_else(|| DATA_ROOT.into());
        let data_root = resolved(&options.path("data-root", &former_root))?;
        let given_keys = kept::given_keys(&options);
        // These come first, so that a kept `default-runtime` does not keep a better runc or crun from being used.
        let runtimes = containers::runtimes(&options)?;
        let prefers_crun = options.non_empty("default-runtime").is_none();
        let kept = kept::merge(&mut options, &data_root)?;
        let options = &options;
        let is_installed = options
            .list("hosts")
            .iter()
            .any(|host| host.starts_with("fd://"));
        // As in dockerd, an empty value stands for the default.
        let text = |key, default: &str| options.non_empty(key).unwrap_or_else(|| default.into());
        let debug = options.bool("debug", false);
        let default_runtime = text("default-runtime", containers::default_runtime());
        if !runtimes.contains_key(&default_runtime) {
            bail!("specified default runtime '{default_runtime}' does not exist");
        }
        let ingress_address = network::ingress_address(options)?;
        if ingress_address.is_ipv6() && !ingress_address.is_unspecified() {
            warnings.push(format!(
                "the ports of services are open only at {ingress_address}, and only if the ingress network has IPv6: set ingress-ip for another address"
            ));
        }
        let labels = options.list("labels");
        if let Some(label) = labels.iter().find(|label| !label.contains('=')) {
            bail!("bad attribute format: {label}");
        }
        let exec_root = options.path("exec-root", "/run/pontoon");
        Ok(Self {
            data_root,
            exec_root: exec_root.clone(),
            pidfile: options.path("pidfile", "/run/pontoon.pid"),
            hosts: hosts(options)?,
            swarm_endpoints: swarm_endpoints(options)?,
            tunnel_excluded_interfaces: excluded_interfaces(options)?,
            manager_access: options
                .is_set("manager-access")
                .then(|| options.bool("manager-access", true)),
            tls: tls::read(options).context("invalid TLS configuration")?,
            metrics_address: options
                .non_empty("metrics-addr")
                .map(metrics_address)
                .transpose()?,
            group: options.value("group").unwrap_or_else(|| "docker".into()),
            debug,
            log_level: log_level(&text("log-level", "info"), debug)?,
            log_json: match text("log-format", "text").as_str() {
                "text" => false,
                "json" => true,
                other => bail!("invalid log format: {other}"),
            },
            bridge: network::default_bridge(options)?,
            mtu: network::mtu(options)?,
            address_pools: network::address_pools(options)?,
            excluded_subnets: network::excluded_subnets(options)?,
            dns: options.comma_list("dns"),
            dns_options: options.list("dns-opts"),
            dns_search: options.list("dns-search"),
            host_gateway: network::host_gateway(options)?,
            firewall: network::firewall(options)?,
            firewall_accept: options.bool("firewall-accept", true),
            publish_address: network::publish_address(options)?,
            ingress_address,
            userland_proxy: options.bool("userland-proxy", true),
            fast_path: network::fast_path(options)?,
            flows: options.bool("flows", false),
            away_grace: away_grace(&text("away-grace", "300"))?,
            docker_esp: network::docker_esp(options)?,
            network_options: network::default_network_options(options)?,
            labels,
            generic_resources: swarm_node::generic_resources(
                &options.list("node-generic-resources"),
            )?,
            cgroup_parent: containers::cgroup_parent(options, &exec_root, &mut warnings),
            runtimes,
            default_runtime,
            prefers_crun,
            refuses_escapes: is_installed && options.non_empty("default-runtime").is_none(),
            crun_under_systemd: options.bool("crun-under-systemd", false),
            container_defaults: containers::defaults(options)?,
            seccomp_profile: options
                .non_empty("seccomp-profile")
                .unwrap_or_else(|| "builtin".into()),
            registries: registries::registries(options, &mut warnings)?,
            transfers: registries::transfers(options)?,
            plugin_dirs: match options.list("plugin-dirs") {
                none if none.is_empty() => plugin_client::default_dirs(),
                dirs => dirs.into_iter().map(PathBuf::from).collect(),
            },
            authorization_plugins: options.list("authorization-plugins"),
            device_specs: match options.list("cdi-spec-dirs") {
                _ if options
                    .list("features")
                    .iter()
                    .any(|feature| feature == "cdi=false") =>
                {
                    Vec::new()
                }
                _ if !options.is_set("cdi-spec-dirs") => {
                    ["/etc/cdi", "/var/run/cdi"].map(PathBuf::from).into()
                }
                // An empty name switches them off.
                dirs => dirs
                    .iter()
                    .filter(|dir| !dir.is_empty())
                    .map(PathBuf::from)
                    .collect(),
            },
            subnet_lease: network::subnet_lease(options)?,
            swarm_advertise_addr: options.non_empty("swarm-default-advertise-addr"),
            discovery: discovery::discovery(options)?,
            swarm_store: swarm_store::swarm_store(options)?,
            cluster_store: cluster_store::cluster_store(options)?,
            mesh: mesh::read(options)?,
            given_keys,
            kept,
            warnings,
        })
    }
}

/// Follows the links in the part of a path that exists, as dockerd does for its data root.
pub fn resolved(path: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let resolve = |known: &Path| {
        Some(
            known
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(known).ok()?),
        )
    };
    let found = path.ancestors().find_map(resolve).unwrap_or(path.clone());
    Ok(found.components().collect())
}

const ROOT_KEYS: [&str; 2] = ["data-root", "graph"];

/// Chooses between Pontoon's and Docker's `daemon.json`, and warns if one hides the other.
fn default_file<'a>([own, dockers]: [&'a str; 2], warnings: &mut Vec<String>) -> &'a str {
    // Earlier packages installed an empty one.
    let has_settings = |path| match disk::read_text(path) {
        Ok(text) => !matches!(&*text.replace(char::is_whitespace, ""), "" | "{}"),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    if !has_settings(own) {
        return dockers;
    }
    let [first, second] = [own, dockers].map(|path| std::fs::canonicalize(path).ok());
    if has_settings(dockers) && first != second {
        warnings.push(format!(
            "{dockers} is ignored because {own} exists: keep the settings in one of them, or \
             choose a file with --config-file"
        ));
    }
    own
}

/// The data root in Docker's file may be meant for Docker alone. It is, if Docker's data is there, or
/// Pontoon's is in the default place.
fn drop_dockers_root(options: &mut Options, file: &str) -> Option<String> {
    let root = PathBuf::from(ROOT_KEYS.iter().find_map(|key| options.non_empty(key))?);
    let is_ours = |root: &Path| engine::offline::database(root).exists();
    if is_ours(&root) || !(is_ours(Path::new(DATA_ROOT)) || data_root::is_dockers(&root)) {
        return None;
    }
    options.0.retain(|key, _| !ROOT_KEYS.contains(key));
    Some(format!(
        "the data root {} in {file} is left to Docker: Pontoon's is {DATA_ROOT}",
        root.display()
    ))
}

/// The data root in Docker's `daemon.json`.
pub fn dockers_root() -> Option<PathBuf> {
    let text = disk::read_text(CONFIG_FILES[1]).ok()?;
    let file: serde_json::Value = serde_json::from_str(&text).ok()?;
    let root = ROOT_KEYS.iter().find_map(|key| file[key].as_str());
    root.filter(|root| !root.is_empty()).map(PathBuf::from)
}

/// Refuses options that the daemon cannot honour, and returns a warning for each that it ignores.
fn check_support(options: &Options) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for flag in FLAGS.iter().filter(|flag| options.is_set(flag.key_name())) {
        match flag.support {
            Support::Full => {}
            _ if is_switched_off(flag, options) => {}
            Support::Ignored(why) => {
                warnings.push(format!("--{} has no effect: {why}", flag.name));
            }
            Support::Refused(why) => bail!("--{} is not supported: {why}", flag.name),
        }
    }
    let mut features = options.list("features");
    features.retain(|feature| feature.split('=').next() != Some("cdi"));
    warnings.extend(
        features
            .iter()
            .map(|feature| format!("--feature {feature} has no effect: only cdi is a switch")),
    );
    Ok(warnings)
}

/// Whether the option has the value that switches the feature off in dockerd, such as `--tls=false`.
fn is_switched_off(flag: &Flag, options: &Options) -> bool {
    let values = options.list(flag.key_name());
    let is_off = |value: &String| matches!(value.as_str(), "" | "0" | "false");
    values.iter().all(is_off)
}

fn hosts(options: &Options) -> Result<Vec<String>> {
    let mut hosts = options.list("hosts");
    let has_tls = tls::is_enabled(options);
    if hosts.is_empty() {
        // dockerd's defaults.
        hosts.push(if has_tls { "tcp://localhost" } else { "" }.into());
    }
    let port = if has_tls { 2376 } else { 2375 };
    let hosts = hosts.iter().map(|host| listen::complete(host, port));
    let unique: BTreeSet<String> = hosts.collect::<Result<_>>()?;
    Ok(unique.into_iter().collect())
}

fn swarm_endpoints(options: &Options) -> Result<Vec<String>> {
    let place = |host: &String| match host.strip_prefix("unix://") {
        Some(path) => resolved(Path::new(path)).ok(),
        None => Some(host.into()),
    };
    let hosts = hosts(options)?;
    let verifies_clients = tls::is_enabled(options) && options.bool("tlsverify", true);
    let mut endpoints = Vec::new();
    for given in options.list("swarm-endpoints") {
        if !given.starts_with("unix:///") && !given.starts_with("tcp://") {
            bail!("invalid --swarm-endpoint {given:?}: want unix:///path or tcp://host:port");
        }
        if given.starts_with("tcp://") && !verifies_clients {
            bail!("--swarm-endpoint {given} needs --tlsverify: its clients are root on all nodes");
        }
        // The port of Docker's first Swarm.
        let endpoint = listen::complete(&given, 3376)?;
        if hosts
            .iter()
            .chain(&endpoints)
            .any(|host| place(host) == place(&endpoint))
        {
            bail!("--swarm-endpoint {given} needs a socket of its own");
        }
        endpoints.push(endpoint);
    }
    Ok(endpoints)
}

/// As in Go, a port alone means all addresses.
fn metrics_address(text: String) -> Result<String> {
    match host_port::split(&text) {
        Ok(("", port)) => Ok(format!("0.0.0.0:{port}")),
        Ok((host, port)) => Ok(host_port::join(host, port)),
        _ => bail!("invalid --metrics-addr \"{text}\": want host:port"),
    }
}

fn excluded_interfaces(options: &Options) -> Result<Vec<String>> {
    let patterns = options.list("tunnel-exclude-interfaces");
    for pattern in &patterns {
        let name = pattern.trim_suffix('*');
        if name.is_empty() || name.len() > 15 || name.contains(['*', '?', ',', '/', ' ']) {
            bail!(
                "invalid --tunnel-exclude-interface {pattern:?}: want the name of one interface, or its beginning and *"
            );
        }
    }
    Ok(patterns)
}

fn away_grace(seconds: &str) -> Result<Duration> {
    let grace = seconds.parse().map(Duration::from_secs).ok();
    grace.with_context(|| format!("invalid away-grace: {seconds}: give a number of seconds"))
}

fn log_level(text: &str, debug: bool) -> Result<String> {
    let lower = text.to_lowercase();
    let level = match lower.as_str() {
        "info" if debug => "debug",
        level @ ("trace" | "debug" | "info" | "error") => level,
        "warn" | "warning" => "warn",
        "fatal" | "panic" => "error",
        _ => bail!("invalid logging level: {text}"),
    };
    Ok(level.to_owned())
}

#[cfg(test)]
mod tests;
