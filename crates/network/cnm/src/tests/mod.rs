//! Tests of the controller above a fake kernel that only stores rows.

mod attached_interfaces;
mod bridge;
mod concurrent_changes;
mod crashes;
mod filter_rows;
mod name_rules;
mod networks;
mod proxy_relay;
mod random_changes;
mod refused_rows;
mod service_rows;
mod store;
mod swarm;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use engine_types::network::{CreateOptions, IPAM, IPAMConfig};
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use netstate::{KernelNetwork, Ns, OwnerRows, Row};
use parking_lot::Mutex;
use peers::RemoteEndpoint;
use tokio::sync::mpsc;

use crate::driver::{
    Capability, Driver, EncryptingDevices, Gateway, Host, IngressRows, PublishesPorts, SpansHosts,
};
use crate::model::{Endpoint, IngressPort, Mapping, Network, SandboxSpec, Scope, Service};
use crate::state::Drivers;
use crate::{Config, ConnectRequest, Controller, NetworkEvent};

/// Stores rows, and fails on request.
#[derive(Default)]
pub struct FakeKernel {
    pub owners: Mutex<BTreeMap<String, Vec<Row>>>,
    /// Number of the next batch that fails; 0 for none.
    pub fail_in: AtomicUsize,
    /// Batches fail if one of their rows contains this text.
    pub refuses: Mutex<Option<&'static str>>,
    /// Milliseconds that batches take, in turn.
    pub latencies: Mutex<VecDeque<u64>>,
    /// Number of the next step at which the daemon dies, before or after a change; 0 for none.
    pub die_in: AtomicUsize,
    pub died: tokio::sync::Notify,
    pub batches: AtomicUsize,
    /// Owners of all batches so far, in order.
    pub sent: Mutex<Vec<String>>,
    pub forgotten: Mutex<Vec<netstate::ConntrackFilter>>,
    /// Flows that the next reading returns.
    pub flows: Mutex<netstate::SeenFlows>,
    /// Differences that a comparison returns.
    pub differences: Mutex<Vec<netstate::Difference>>,
}

#[async_trait]
impl KernelNetwork for FakeKernel {
    async fn host_filters(&self) -> Result<netstate::HostFilters, netstate::Error> {
        Ok(Default::default())
    }

    async fn recent_traffic(
        &self,
        _: Vec<(Ns, String)>,
    ) -> Result<netstate::RecentTraffic, netstate::Error> {
        Ok(Default::default())
    }

    async fn set_many(&self, owners: Vec<OwnerRows>) -> Result<(), netstate::Error> {
        tokio::task::yield_now().await;
        let latency = {
            let mut latencies = self.latencies.lock();
            let next = latencies.pop_front();
            latencies.extend(next);
            next
        };
        if let Some(latency) = latency {
            tokio::time::sleep(std::time::Duration::from_millis(latency)).await;
        }
        self.step().await;
        self.batches.fetch_add(1, Ordering::SeqCst);
        let refused = *self.refuses.lock();
        if refused.is_some_and(|text| format!("{owners:?}").contains(text)) {
            return Err(netstate::Error("the kernel said no".into()));
        }
        let left = self.fail_in.load(Ordering::SeqCst);
        if left > 0 {
            self.fail_in.store(left - 1, Ordering::SeqCst);
            if left == 1 {
                return Err(netstate::Error("the kernel said no".into()));
            }
        }
        {
            let mut all = self.owners.lock();
            for (owner, rows) in owners {
                self.sent.lock().push(owner.clone());
                match rows.is_empty() {
                    true => all.remove(&owner),
                    false => all.insert(owner, rows),
                };
            }
        }
        self.step().await;
        Ok(())
    }
    async fn resolved_map(&self) -> Result<Option<u32>, netstate::Error> {
        Ok(self.has("PolicyFilter(").then_some(1))
    }
    async fn take_flows(&self) -> Result<netstate::SeenFlows, netstate::Error> {
        Ok(std::mem::take(&mut *self.flows.lock()))
    }
    async fn remove_leftovers(&self) -> Result<usize, netstate::Error> {
        self.step().await;
        Ok(0)
    }
    async fn reset_service_flows(
        &self,
        _: netstate::GoneAddresses,
    ) -> std::result::Result<(), netstate::Error> {
        Ok(())
    }
    async fn delete_conntrack(
        &self,
        _ns: Ns,
        flows: Vec<netstate::ConntrackFilter>,
    ) -> Result<usize, netstate::Error> {
        self.step().await;
        self.forgotten.lock().extend(flows);
        Ok(0)
    }
    async fn has_parent(
        &self,
        _kind: &'static str,
        _links: Vec<String>,
    ) -> Result<bool, netstate::Error> {
        Ok(true)
    }
    /// The host has the interface `eth0` and the bridge `br-lan`.
    async fn link_kind(&self, name: String) -> Result<Option<String>, netstate::Error> {
        Ok(match &*name {
            "eth0" => Some(String::new()),
            "br-lan" => Some("bridge".into()),
            _ => None,
        })
    }
    fn has_socket_balancing(&self) -> bool {
        true
    }
    fn unsupported(&self) -> netstate::nft::Unsupported {
        netstate::nft::Unsupported::default()
    }
    fn has_bridge_chains(&self) -> bool {
        true
    }
    fn has_egress_chains(&self) -> bool {
        true
    }
    fn has_fast_path(&self) -> bool {
        true
    }
    async fn fast_path_use(
        &self,
        _sockets: Ns,
        _host: Ipv4Addr,
    ) -> Result<netstate::FastPathUse, netstate::Error> {
        Ok(netstate::FastPathUse::BothWays)
    }
    async fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, netstate::Traffic>, netstate::Error> {
        Ok(BTreeMap::new())
    }
    fn stats(&self) -> netstate::Stats {
        netstate::Stats::default()
    }
    async fn compare(&self) -> Result<netstate::Comparison, netstate::Error> {
        let differences = self.differences.lock().clone();
        Ok(netstate::Comparison {
            differences,
            ..netstate::Comparison::default()
        })
    }
    async fn pause_healing(&self, _time: std::time::Duration) -> Result<(), netstate::Error> {
        Ok(())
    }
    /// An existing path, because the controller checks whether namespaces exist.
    fn netns_path(&self, _ns: &Ns) -> PathBuf {
        "/".into()
    }
    async fn announce(
        &self,
        _: &Ns,
        _: String,
        _: Vec<std::net::IpAddr>,
    ) -> std::result::Result<(), netstate::Error> {
        Ok(())
    }
    async fn run_job(
        &self,
        _ns: &Ns,
        job: Box<dyn FnOnce() + Send>,
    ) -> Result<(), netstate::Error> {
        self.step().await;
        job();
        self.step().await;
        Ok(())
    }
}

impl FakeKernel {
    async fn step(&self) {
        let left = self.die_in.load(Ordering::SeqCst);
        self.die_in.store(left.saturating_sub(1), Ordering::SeqCst);
        if left == 1 {
            self.died.notify_one();
            std::future::pending::<()>().await;
        }
    }
    pub fn rows(&self, prefix: &str) -> Vec<String> {
        let all = self.owners.lock();
        let of = all.iter().filter(|(owner, _)| owner.starts_with(prefix));
        of.flat_map(|(_, rows)| rows.iter().map(|r| format!("{r:?}")))
            .collect()
    }
    pub fn has(&self, text: &str) -> bool {
        self.rows("").iter().any(|row| row.contains(text))
    }
}

/// A driver whose rows are texts that describe its arguments.
pub struct Noted(&'static str, Capability, Gateway);

fn note(text: String) -> Row {
    Row::Sysctl {
        ns: Ns::Host,
        key: text,
        value: String::new(),
    }
}

impl Driver for Noted {
    fn name(&self) -> &'static str {
        self.0
    }
    fn capability(&self) -> Capability {
        self.1
    }
    fn gateway(&self, _network: &Network) -> Gateway {
        self.2
    }
    fn validate(&self, network: &Network, _others: &[&Network]) -> Result<()> {
        match network.option("bad") {
            Some(value) => Err(Error::invalid(format!("bad option {value}"))),
            None => Ok(()),
        }
    }
    fn network_rows(&self, network: &Network, host: &Host) -> Vec<Row> {
        // As with the real drivers, only tunnels depend on the node's address.
        let vtep = host.vtep.filter(|_| self.1.on_demand);
        vec![note(format!("network {} vtep {vtep:?}", network.name))]
    }
    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, _sandbox: &Ns) -> Vec<Row> {
        vec![note(format!(
            "{} {} {:?}",
            network.name, endpoint.ifname, endpoint.ipv4
        ))]
    }
    fn filtered_ns(&self, _network: &Network) -> Option<Ns> {
        ["bridge", "overlay"].contains(&self.0).then_some(Ns::Host)
    }
    fn ports(&self) -> Option<&dyn PublishesPorts> {
        Some(self)
    }
    fn hosts(&self) -> Option<&dyn SpansHosts> {
        Some(self)
    }
}

impl PublishesPorts for Noted {
    fn input_gate_rows(&self, _: &Host, _: bool, _: bool) -> Vec<Row> {
        Vec::new()
    }

    fn stranger_probe_rows(&self, _: &[&crate::RelayedPort], _: &Host) -> Vec<Row> {
        Vec::new()
    }

    fn relay_filter_rows(&self, _: &Network, _: &[&crate::RelayedPort], _: &Host) -> Vec<Row> {
        Vec::new()
    }
    fn publishing_endpoint_rows(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        sandbox: &Ns,
        _: &Host,
    ) -> Vec<Row> {
        self.endpoint_rows(network, endpoint, sandbox)
    }
    fn publish_rows(&self, _network: &Network, to: &Endpoint, ports: &[Mapping]) -> Vec<Row> {
        let rows = ports.iter().map(|p| {
            note(format!(
                "publish {}:{} to {:?}:{}",
                p.host_ip,
                p.host_port.unwrap_or_default(),
                to.ipv4,
                p.target
            ))
        });
        rows.collect()
    }
    fn publish_bound_rows(&self, _: &Network, _: &Endpoint, _: &Mapping, _: &IpNet) -> Vec<Row> {
        Vec::new()
    }
    fn local_task_rows(&self, _: &str, port: u16, tasks: &[IpAddr], total: usize) -> Vec<Row> {
        let share = |task| note(format!("port {port}: 1 of {total} to {task}"));
        tasks.iter().map(share).collect()
    }
    fn link_rows(&self, _: &Network, _: &Endpoint, _: &Endpoint, _: &[(String, u16)]) -> Vec<Row> {
        Vec::new()
    }
    fn masquerade_rows(&self, _: &Network, _: &Endpoint, _: &[IpNet]) -> Vec<Row> {
        Vec::new()
    }
    fn host_binding(&self, _: &Network) -> Option<IpAddr> {
        None
    }
    fn translates(&self, _: &Network, _: bool) -> bool {
        true
    }
}

impl SpansHosts for Noted {
    fn tunnel_devices(&self, _: &Network) -> Vec<(Ns, String)> {
        Vec::new()
    }
    fn encrypting_devices(&self, _: &Network) -> Option<EncryptingDevices> {
        None
    }
    fn fast_path(&self, _network: &Network, host: &Host) -> Result<(), &'static str> {
        host.fast_path
    }
    fn underlay_mtu(&self, _: &Network) -> Option<u32> {
        None
    }
    fn peer_rows(
        &self,
        network: &Network,
        peer: &RemoteEndpoint,
        destination: &IpNet,
        _: &Host,
    ) -> Vec<Row> {
        let address = destination.addr();
        vec![note(format!(
            "peer {} {} via {}",
            network.name, address, peer.vtep
        ))]
    }
    fn service_rows(&self, network: &Network, service: &Service, _host: &Host) -> Vec<Row> {
        ASKED.set(ASKED.get() + 1);
        vec![note(format!(
            "service {} {}{} {:?}",
            network.name,
            service.address,
            match service.policy {
                netstate::BalancePolicy::Random => "",
                netstate::BalancePolicy::Sticky => " sticky",
                netstate::BalancePolicy::LeastConnections => " fewest",
            },
            service.backends
        ))]
    }
    fn routed_client_rows(&self, _: &Network, _: &Endpoint, _: &Host) -> Vec<Row> {
        Vec::new()
    }
    fn service_task_rows(
        &self,
        _: &Endpoint,
        _: &Ns,
        _: crate::model::RoutedFlows,
        _: &Host,
    ) -> Vec<Row> {
        Vec::new()
    }
    fn service_client_rows(&self, _: &Network, _: &Ns) -> Vec<Row> {
        Vec::new()
    }
    fn ingress_sandbox_rows(&self, _: &Network, _: &Endpoint, _: &Endpoint, _: &Ns) -> Vec<Row> {
        Vec::new()
    }
    fn relayed_client_rows(&self, _: &Ns) -> Vec<Row> {
        Vec::new()
    }
    fn ingress_port_rows(
        &self,
        network: &Network,
        port: &IngressPort,
        _outside: &Endpoint,
        _sandbox: &Ns,
    ) -> IngressRows {
        ASKED.set(ASKED.get() + 1);
        let of = port.backends.len();
        let text = format!("mesh {} {} {:?}", network.name, port.first, port.backends);
        IngressRows {
            own: vec![note(text)],
            shared: [(format!("any-{of}"), vec![note(format!("of {of}"))])].into(),
        }
    }
    fn overlapping_client_rows(&self, _: &str, _: IpNet, _: &[Mapping], _: &Ns) -> Vec<Row> {
        Vec::new()
    }
    fn direct_task_rows(
        &self,
        _: &Network,
        _: &Endpoint,
        _: IpAddr,
        _: &[Mapping],
        _: &Ns,
        _: &Host,
    ) -> Vec<Row> {
        Vec::new()
    }
    fn ingress_task_rows(
        &self,
        _: &Network,
        _: &Endpoint,
        _: IpNet,
        _: &[Mapping],
        _: Option<IpAddr>,
        _: &Ns,
    ) -> Vec<Row> {
        Vec::new()
    }
}

thread_local! {
    /// Number of calls that asked a driver for the rows of a service.
    static ASKED: Cell<usize> = const { Cell::new(0) };
}

fn drivers() -> Vec<Arc<dyn Driver>> {
    let noted = |name, scope, addresses, gateway, on_demand| -> Arc<dyn Driver> {
        let capability = Capability {
            scope,
            addresses,
            macs: addresses,
            multi_host: matches!(gateway, Gateway::GatewayBridge | Gateway::Router),
            on_demand,
        };
        Arc::new(Noted(name, capability, gateway))
    };
    vec![
        noted("bridge", Scope::Local, true, Gateway::Own, false),
        noted("overlay", Scope::Swarm, true, Gateway::GatewayBridge, true),
        noted("macvlan", Scope::Local, true, Gateway::Router, false),
        noted("host", Scope::Local, false, Gateway::Nowhere, false),
        noted("null", Scope::Local, false, Gateway::Nowhere, false),
    ]
}

/// A controller with a directory of its own, which can be restarted.
pub struct World {
    pub dir: tempfile::TempDir,
    pub kernel: Arc<FakeKernel>,
    pub controller: Controller,
    pub events: mpsc::UnboundedReceiver<NetworkEvent>,
}

impl World {
    pub async fn new() -> Self {
        let config = Config {
            default_binding: [127, 0, 0, 1].into(),
            ..Config::default()
        };
        Self::with(config).await
    }

    pub async fn with(config: Config) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let kernel = Arc::new(FakeKernel::default());
        let (controller, events) = start(&dir, kernel.clone(), config).await;
        Self {
            dir,
            kernel,
            controller,
            events,
        }
    }

    /// Simulates a killed and restarted daemon: a new controller above a new, empty kernel interface.
    pub async fn restart(self, alive: &[String]) -> Self {
        self.restart_above(Arc::default(), alive).await
    }

    pub async fn restart_above(self, kernel: Arc<FakeKernel>, alive: &[String]) -> Self {
        let config = self.controller.0.config.clone();
        let dir = self.kill().await;
        let (controller, events) = start(&dir, kernel.clone(), config).await;
        controller.restore(alive).await.unwrap();
        Self {
            dir,
            kernel,
            controller,
            events,
        }
    }

    /// The same, but the new daemon is killed, too, at its `at`-th step, and restarted again.
    pub async fn restart_twice(self, alive: &[String], at: usize) -> Self {
        let config = self.controller.0.config.clone();
        let dir = self.kill().await;
        let kernel = Arc::new(FakeKernel::default());
        kernel.die_in.store(at, Ordering::SeqCst);
        let whole = async {
            let (controller, _) = start(&dir, kernel.clone(), config.clone()).await;
            controller.restore(alive).await.unwrap();
        };
        tokio::select! {
            () = whole => {}
            () = kernel.died.notified() => {}
        }
        let (controller, events) = start(&dir, Arc::default(), config).await;
        let world = Self {
            dir,
            kernel,
            controller,
            events,
        };
        world.restart(alive).await
    }

    async fn kill(self) -> tempfile::TempDir {
        let Self {
            dir, controller, ..
        } = self;
        drop(controller);
        // Background tasks hold the controller for a moment when they wake up.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        dir
    }

    pub fn spec(&self, name: &str) -> SandboxSpec {
        SandboxSpec {
            container_id: container_id(name),
            container_name: format!("/{name}"),
            hostname: format!("host-{name}"),
            dir: self.dir.path().join(name),
            ..SandboxSpec::default()
        }
    }

    /// Starts a container on these networks.
    pub async fn run(&self, name: &str, networks: &[&str]) -> Result<String> {
        let id = container_id(name);
        self.controller.sandbox_create(self.spec(name)).await?;
        for network in networks {
            self.controller.connect(&id, to(network)).await?;
        }
        self.controller.activate(&id).await?;
        Ok(id)
    }

    pub fn ip(&self, container: &str, network: &str) -> String {
        let endpoints = self.controller.endpoints(container);
        endpoints[network].ip_address.to_string()
    }

    /// The addresses that a container's resolver returns.
    pub fn lookup(&self, container: &str, name: &str) -> Vec<String> {
        let state = self.controller.0.state();
        let Some(resolver) = state.resolvers.get(container) else {
            return vec!["no resolver".into()];
        };
        let networks = resolver
            .networks
            .iter()
            .map(|(id, links)| dns::NetworkView {
                zone: dns::Zone::new(
                    &state.networks[id].zone.network,
                    state.networks[id].zone.changes_since(&Default::default()).1,
                )
                .into(),
                links: links.clone(),
                ..dns::NetworkView::default()
            });
        let view = dns::View {
            networks: networks.collect(),
            project: resolver.project.clone(),
            ..dns::View::default()
        };
        let found = view.lookup(name).unwrap_or_default();
        found.iter().map(|ip| ip.to_string()).collect()
    }
}

async fn start(
    dir: &tempfile::TempDir,
    kernel: Arc<FakeKernel>,
    config: Config,
) -> (Controller, mpsc::UnboundedReceiver<NetworkEvent>) {
    let config = Config {
        dir: dir.path().join("network"),
        ..config
    };
    let (send, events) = mpsc::unbounded_channel();
    let controller =
        Controller::start_with(config, kernel, Drivers::new(drivers(), None), send).await;
    (controller.unwrap(), events)
}

pub fn container_id(name: &str) -> String {
    format!("{}{}", hex::encode(name), "f".repeat(64 - 2 * name.len()))
}

pub fn to(network: &str) -> ConnectRequest {
    ConnectRequest {
        network: network.into(),
        ..ConnectRequest::default()
    }
}

pub fn to_at(network: &str, ip: &str) -> ConnectRequest {
    let mut request = to(network);
    let config = request.settings.ipam_config.get_or_insert_default();
    config.ipv4_address = ip.into();
    request
}

pub fn with_subnet(subnet: &str) -> CreateOptions {
    CreateOptions {
        ipam: Some(IPAM {
            config: Some(vec![IPAMConfig {
                subnet: subnet.into(),
                ..IPAMConfig::default()
            }]),
            ..IPAM::default()
        }),
        ..CreateOptions::default()
    }
}

/// Kind and text of the error. Panics if there is none.
pub fn text<T: std::fmt::Debug>(result: Result<T>) -> (ErrorKind, String) {
    let error = result.unwrap_err();
    (error.kind, error.message)
}
