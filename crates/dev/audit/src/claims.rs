//! The parts of the Engine API's answers that the audit checks.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ipnet::IpNet;
use lab::Host;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub type Labels = BTreeMap<String, String>;
/// Host ports by a container's port, such as `80/tcp`.
pub type Ports = BTreeMap<String, Vec<Binding>>;

pub(crate) fn get<T: DeserializeOwned>(host: &Host, path: &str) -> Result<T> {
    let answer = ask(host, path).and_then(|value| Ok(serde_json::from_value(value)?));
    answer.with_context(|| format!("{}: GET {path}", host.name))
}

fn ask(host: &Host, path: &str) -> Result<Value> {
    let mut stream = UnixStream::connect(host.socket())?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{body}");
    let mut value = serde_json::from_str(body)?;
    remove_nulls(&mut value);
    Ok(value)
}

/// The API writes an empty list or map as `null`.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listed {
    pub id: String,
    pub labels: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Info {
    pub swarm: Membership,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Membership {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub local_node_state: String,
    pub control_available: bool,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Drift {
    pub healed: u64,
    pub failed: u64,
    pub differences: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    pub name: String,
    pub image: String,
    pub state: State,
    pub config: Config,
    pub host_config: HostConfig,
    pub network_settings: NetworkSettings,
}

impl Container {
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub fn runs(&self) -> bool {
        matches!(&*self.state.status, "running" | "paused")
    }

    pub fn task_id(&self) -> Option<&String> {
        self.config.labels.get("com.docker.swarm.task.id")
    }

    pub fn is_of(&self, service: &Service) -> bool {
        self.config.labels.get("com.docker.swarm.service.id") == Some(&service.id)
    }

    /// Whether names lead to it. Only a task has to be healthy for that.
    pub fn is_announced(&self) -> bool {
        let is_healthy = matches!(&*self.state.health.status, "" | "healthy");
        self.runs() && (is_healthy || self.task_id().is_none())
    }

    pub fn endpoint_on(&self, network_id: &str) -> Option<&Endpoint> {
        self.network_settings
            .networks
            .values()
            .find(|endpoint| endpoint.network_id == network_id)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct State {
    pub status: String,
    pub pid: u32,
    pub error: String,
    pub health: Health,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Health {
    pub status: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    pub labels: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    pub cap_add: Option<Vec<String>>,
    pub network_mode: String,
    pub port_bindings: Ports,
    pub restart_policy: RestartPolicy,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestartPolicy {
    pub name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSettings {
    #[serde(rename = "SandboxID")]
    pub sandbox_id: String,
    pub ports: Ports,
    pub networks: BTreeMap<String, Endpoint>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Binding {
    pub host_ip: String,
    pub host_port: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    #[serde(rename = "IPAddress")]
    pub ipv4: String,
    #[serde(rename = "GlobalIPv6Address")]
    pub ipv6: String,
    pub gateway: String,
    #[serde(rename = "IPv6Gateway")]
    pub ipv6_gateway: String,
    pub gw_priority: i64,
    pub mac_address: String,
    #[serde(rename = "DNSNames")]
    pub dns_names: Vec<String>,
    pub links: Vec<String>,
}

impl Endpoint {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [&self.ipv4, &self.ipv6]
            .into_iter()
            .flat_map(|text| text.parse())
    }

    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        [&self.gateway, &self.ipv6_gateway]
            .into_iter()
            .flat_map(|text| text.parse())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Network {
    pub id: String,
    pub name: String,
    pub driver: String,
    pub scope: String,
    pub internal: bool,
    pub ingress: bool,
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    pub options: Labels,
    pub labels: Labels,
    /// By id. A list of networks leaves them out.
    pub containers: BTreeMap<String, serde_json::Value>,
}

impl Network {
    pub fn contains(&self, address: IpAddr) -> bool {
        let mut subnets = self
            .ipam
            .config
            .iter()
            .flat_map(|pool| pool.subnet.parse::<IpNet>());
        subnets.any(|subnet| subnet.contains(&address))
    }

    pub fn has_names(&self) -> bool {
        !self.ingress && !matches!(&*self.name, "bridge" | "host" | "none" | "docker_gwbridge")
    }

    /// Whether the audit knows its links and routes. Those of other drivers depend on a LAN or a plugin.
    pub fn is_modelled(&self) -> bool {
        matches!(&*self.driver, "bridge" | "overlay" | "null")
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ipam {
    pub config: Vec<Pool>,
    pub options: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Pool {
    pub subnet: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SwarmNode {
    #[serde(rename = "ID")]
    pub id: String,
    pub status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Status {
    pub state: String,
    pub port_status: ServiceEndpoint,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Task {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub slot: u64,
    pub desired_state: String,
    pub status: Status,
    pub spec: TaskSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskSpec {
    pub networks: Vec<Attachment>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Attachment {
    pub target: String,
    pub aliases: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    pub spec: ServiceSpec,
    pub endpoint: ServiceEndpoint,
    pub update_status: Status,
}

impl Service {
    pub fn addresses_on(&self, network_id: &str) -> impl Iterator<Item = IpAddr> {
        let on_network = self
            .endpoint
            .virtual_ips
            .iter()
            .filter(move |ip| ip.network_id == network_id);
        on_network
            .flat_map(|ip| ip.addr.parse::<IpNet>())
            .map(|net| net.addr())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSpec {
    pub name: String,
    pub labels: Labels,
    pub mode: Mode,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mode {
    pub replicated: Option<Replicated>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Replicated {
    pub replicas: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceEndpoint {
    pub ports: Vec<ServicePort>,
    #[serde(rename = "VirtualIPs")]
    pub virtual_ips: Vec<VirtualIp>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServicePort {
    pub protocol: String,
    pub target_port: u16,
    pub published_port: u16,
    pub publish_mode: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VirtualIp {
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    pub addr: String,
}
