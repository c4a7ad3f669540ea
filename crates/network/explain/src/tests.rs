//! Diagnoses with fake networks and a fake kernel that runs nothing in namespaces: no echo request is ever sent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use engine_types::pontoon::{Encryption, Explanation, Step};
use netstate::{Comparison, ConntrackFilter, Difference, Error, KernelNetwork, Ns, OwnerRows, Row};
use peers::RemoteEndpoint;

use super::*;

struct FakeKernel(Comparison);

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

    async fn compare(&self) -> Result<Comparison, Error> {
        Ok(self.0.clone())
    }
    async fn announce(
        &self,
        _: &Ns,
        _: String,
        _: Vec<std::net::IpAddr>,
    ) -> std::result::Result<(), netstate::Error> {
        Ok(())
    }
    async fn run_job(&self, _: &Ns, _: Box<dyn FnOnce() + Send>) -> Result<(), Error> {
        Err(Error("no namespaces here".into()))
    }
    async fn set_many(&self, _: Vec<OwnerRows>) -> Result<(), Error> {
        unreachable!()
    }
    async fn remove_leftovers(&self) -> Result<usize, Error> {
        unreachable!()
    }
    async fn reset_service_flows(&self, _: netstate::GoneAddresses) -> Result<(), Error> {
        Ok(())
    }
    async fn delete_conntrack(&self, _: Ns, _: Vec<ConntrackFilter>) -> Result<usize, Error> {
        unreachable!()
    }
    async fn has_parent(&self, _: &'static str, _: Vec<String>) -> Result<bool, Error> {
        unreachable!()
    }
    async fn link_kind(&self, _: String) -> Result<Option<String>, Error> {
        unreachable!()
    }
    fn has_socket_balancing(&self) -> bool {
        unreachable!()
    }
    fn unsupported(&self) -> netstate::nft::Unsupported {
        netstate::nft::Unsupported::default()
    }
    fn has_bridge_chains(&self) -> bool {
        true
    }
    fn has_egress_chains(&self) -> bool {
        unreachable!()
    }
    fn has_fast_path(&self) -> bool {
        unreachable!()
    }
    async fn fast_path_use(&self, _: Ns, _: Ipv4Addr) -> Result<netstate::FastPathUse, Error> {
        unreachable!()
    }
    async fn fast_path_traffic(&self) -> Result<BTreeMap<Ns, netstate::Traffic>, Error> {
        unreachable!()
    }
    async fn resolved_map(&self) -> Result<Option<u32>, Error> {
        unreachable!()
    }
    async fn take_flows(&self) -> Result<netstate::SeenFlows, Error> {
        unreachable!()
    }
    fn stats(&self) -> netstate::Stats {
        unreachable!()
    }
    async fn pause_healing(&self, _: Duration) -> Result<(), Error> {
        unreachable!()
    }
    fn netns_path(&self, _: &Ns) -> PathBuf {
        unreachable!()
    }
}

/// Sandboxes by container id, and the route to every address.
#[derive(Default)]
struct FakeNetworks {
    sandboxes: BTreeMap<String, Sandbox>,
    route: Option<Route>,
    encryption: Option<Encryption>,
}

#[async_trait]
impl Networks for FakeNetworks {
    fn sandbox(&self, container: &str) -> Option<Sandbox> {
        self.sandboxes.get(container).cloned()
    }
    fn route(&self, _: &str, _: IpAddr) -> Option<Route> {
        self.route.clone()
    }
    fn is_anywhere(&self) -> bool {
        false
    }
    async fn tunnel_path(&self, _: IpAddr) -> engine_types::Result<String> {
        unreachable!()
    }
    fn refuses_lookup(&self, _: &str, _: &str) -> bool {
        false
    }
    async fn decisions(&self, _: &str, _: IpAddr, _: u8, _: u16) -> Vec<crate::Decision> {
        Vec::new()
    }
    async fn encryption(&self, _: IpAddr) -> engine_types::Result<Encryption> {
        let missing = || engine_types::Error::unavailable("this node has no keys yet");
        self.encryption.clone().ok_or_else(missing)
    }
}

impl FakeNetworks {
    /// Adds a container with an address 10.0.N.M on network `netN`.
    fn with(mut self, name: &str, [net, host]: [u8; 2]) -> Self {
        let endpoint = Endpoint {
            network_id: format!("id{net}"),
            network: format!("net{net}"),
            addresses: vec![[10, 0, net, host].into()],
            subnets: vec![format!("10.0.{net}.0/24").parse().unwrap()],
        };
        let sandbox = Sandbox {
            name: name.into(),
            ns: Some(Ns::Named(name.into())),
            has_resolver: false,
            endpoints: vec![endpoint],
        };
        self.sandboxes.insert(name.into(), sandbox);
        self
    }
}

fn route(to: Destination, address: [u8; 4]) -> Route {
    Route {
        network: "net1".into(),
        driver: "overlay".into(),
        multi_host: true,
        encrypted: false,
        from: vec!["10.0.1.2/24".parse().unwrap()],
        to,
        lost_by: None,
        address: address.into(),
        backends: None,
        isolated: false,
        fast_path: None,
        rows: [netns("a"), netns("b")].into(),
    }
}

fn netns(name: &str) -> Row {
    Row::Netns(Ns::Named(name.into()))
}

fn container(name: &str) -> Container<'_> {
    Container { id: name, name }
}

async fn diagnose(networks: &FakeNetworks, from: &str, to: Target<'_>) -> Explanation {
    let kernel = FakeKernel(Comparison::default());
    let found = explain(&kernel, networks, container(from), to, None).await;
    found.unwrap()
}

fn step<'a>(found: &'a Explanation, name: &str) -> &'a Step {
    found.steps.iter().find(|step| step.name == name).unwrap()
}

#[tokio::test]
async fn stopped_container_is_the_first_problem() {
    let networks = FakeNetworks::default().with("a", [1, 2]);
    let found = diagnose(&networks, "a", Target::Container(container("b"))).await;
    assert_eq!(found.wrong.as_deref(), Some("sandbox"));
    let last = found.steps.last().unwrap();
    assert_eq!(
        last.text,
        "container b has no network namespace: it does not run"
    );
    assert_eq!(last.advice, "docker start b");
}

#[tokio::test]
async fn containers_without_a_shared_network_get_advice_to_connect() {
    let networks = FakeNetworks::default().with("a", [1, 2]).with("b", [2, 2]);
    let found = diagnose(&networks, "a", Target::Container(container("b"))).await;
    assert_eq!(found.wrong.as_deref(), Some("network"));
    let last = found.steps.last().unwrap();
    assert_eq!(
        last.text,
        "a and b have no network in common: a is on net1, b on net2"
    );
    assert_eq!(last.advice, "docker network connect net2 a");
}

#[tokio::test]
async fn address_of_nobody_is_a_problem_of_the_endpoint() {
    let mut networks = FakeNetworks::default().with("a", [1, 2]);
    networks.route = Some(route(Destination::Unknown, [10, 0, 1, 9]));
    let found = diagnose(&networks, "a", Target::Named("10.0.1.9")).await;
    assert_eq!(found.wrong.as_deref(), Some("endpoint"));
    let endpoint = step(&found, "endpoint");
    assert_eq!(
        endpoint.text,
        "a has 10.0.1.2/24 on net1 (driver overlay); nobody is known at 10.0.1.9"
    );
    assert!(endpoint.advice.contains("port 7946"));

    networks.route = None;
    let found = diagnose(&networks, "a", Target::Named("192.0.2.1")).await;
    assert_eq!(found.wrong.as_deref(), Some("endpoint"));
    assert_eq!(found.steps.last(), Some(step(&found, "endpoint")));
}

#[tokio::test]
async fn encrypted_packets_need_keys_and_a_host_that_answers() {
    let peer = RemoteEndpoint {
        destinations: Vec::new(),
        mac: netstate::Mac::ANY,
        vtep: [192, 0, 2, 7].into(),
        announced: 0,
        runs_docker: false,
        docker_esp: false,
    };
    let mut networks = FakeNetworks::default().with("a", [1, 2]);
    networks.route = Some(Route {
        encrypted: true,
        ..route(Destination::Remote(peer), [10, 0, 1, 9])
    });
    let found = diagnose(&networks, "a", Target::Named("10.0.1.9")).await;
    assert_eq!(found.wrong.as_deref(), Some("encryption"));
    assert_eq!(
        step(&found, "encryption").text,
        "no packet can be encrypted for 192.0.2.7: this node has no keys yet"
    );

    let mut encryption = Encryption {
        host: "192.0.2.7".into(),
        key: 5,
        key_seconds: 130,
        sent_packets: 3,
        dropped: [("unknown key".into(), 2)].into(),
        ..Encryption::default()
    };
    networks.encryption = Some(encryption.clone());
    let found = diagnose(&networks, "a", Target::Named("10.0.1.9")).await;
    assert_eq!(found.wrong.as_deref(), Some("encryption"));
    assert_eq!(found.encryption.as_ref(), Some(&encryption));
    assert!(step(&found, "encryption").advice.contains("different keys"));

    encryption.endpoint = "192.0.2.7:4500".into();
    networks.encryption = Some(encryption);
    let found = diagnose(&networks, "a", Target::Named("10.0.1.9")).await;
    assert_eq!(found.wrong.as_deref(), Some("reply"));
    assert_eq!(
        step(&found, "encryption").text,
        "pontoon's own process encrypts packets (ESP in UDP); 192.0.2.7 answers at 192.0.2.7:4500; key 5 is in use for 2 min; \
         3 packets sent, 0 received, dropped: 2 unknown key"
    );
}

#[tokio::test]
async fn kernel_difference_is_named_if_it_is_on_the_path() {
    let mut networks = FakeNetworks::default().with("a", [1, 2]).with("b", [1, 3]);
    networks.route = Some(route(Destination::Local("b".into()), [10, 0, 1, 3]));
    for (missing, problem) in [("b", "kernel"), ("c", "reply")] {
        let difference = Difference {
            row: netns(missing),
            text: format!("netns {missing} was missing"),
        };
        let kernel = FakeKernel(Comparison {
            differences: vec![difference],
            ..Comparison::default()
        });
        let to = Target::Container(container("b"));
        let found = explain(&kernel, &networks, container("a"), to, None).await;
        let found = found.unwrap();
        assert_eq!(found.wrong.as_deref(), Some(problem));
        let named = step(&found, "kernel").text.contains("was missing");
        assert_eq!(named, missing == "b");
    }
}
