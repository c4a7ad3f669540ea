//! Binds Docker's networks to those of the mesh. Docker tells a plugin no network's name, so an IPAM option has it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use cnm::model::option::{ENABLE_IPV4, ENABLE_IPV6};
use engine_types::network::{CreateOptions, IPAM, IPAMConfig, Inspect};
use engine_types::{Error, Result};
use ipnet::IpNet;
use plugin_client::wire::ipam::{Pool, RequestPool};
use plugin_client::wire::network::CreateNetwork;
use serde_json::{Value, json};

use super::addresses::{parse_pool_id, pool_id};
use super::messages::{Job, Ticket};
use super::state::{Machine, RETRY, schedule};
use crate::records::{Binding, NAME, subnets};

pub const OPTION: &str = "mesh";
/// The option of a network that only holds subnets in Docker's own IPAM driver. Its value is the id of the mesh's network.
pub const RESERVES: &str = "pontoon.reserves";
/// The label of a network that was created through Docker. Other hosts do not get it unasked, which would disturb their Compose.
const ON_DEMAND: &str = "pontoon.mesh.on-demand";
/// An anchor may need an address from a slow host.
const WAIT_FOR_ANCHOR: Duration = Duration::from_secs(10);

pub fn is_on_demand(network: &Inspect) -> bool {
    network
        .labels
        .iter()
        .any(|labels| labels.contains_key(ON_DEMAND))
}

fn differs(network: &Inspect, setting: &str) -> Error {
    Error::conflict(format!(
        "the mesh's network {0} differs in {setting}. It takes its settings when it is created, from pontoon network create or from the IPAM options. If it is older, run pontoon network rm {0} first",
        network.name
    ))
}

fn check_options(network: &Inspect, wanted: &BTreeMap<String, String>) -> Result<()> {
    for (key, value) in wanted {
        let present = network.options.as_ref().and_then(|all| all.get(key));
        if present != Some(value) && ![ENABLE_IPV4, ENABLE_IPV6].contains(&key.as_str()) {
            return Err(differs(network, &format!("the option {key}")));
        }
    }
    Ok(())
}

fn on_demand(request: &RequestPool) -> CreateOptions {
    let config = IPAMConfig {
        subnet: request.pool.as_str().into(),
        ip_range: request.sub_pool.as_str().into(),
        ..IPAMConfig::default()
    };
    CreateOptions {
        driver: "overlay".into(),
        enable_ipv4: Some(!request.v6),
        enable_ipv6: Some(request.v6),
        ipam: (!request.pool.is_empty()).then(|| IPAM {
            config: Some(vec![config]),
            ..IPAM::default()
        }),
        options: Some(request.options.clone()),
        labels: Some([(ON_DEMAND.into(), "true".into())].into()),
        ..CreateOptions::default()
    }
}

impl Machine {
    pub(super) fn find_network(&self, term: &str) -> Result<&Inspect> {
        let mut all = self.mesh.networks.iter();
        all.find(|network| network.id == term || network.name == term)
            .ok_or_else(|| Error::not_found(format!("the mesh has no network {term}")))
    }

    /// Finds or creates the mesh's network. The other IPAM options are that network's options.
    pub(super) fn request_pool(&mut self, call: Ticket, mut request: RequestPool) -> Result<()> {
        let name = request.options.remove(OPTION).ok_or_else(|| {
            Error::invalid(format!(
                "name the mesh's network with the IPAM option {OPTION}=NAME. If Compose drops that option, run pontoon network create NAME, and mark the network as external"
            ))
        })?;
        if self.find_network(&name).is_ok() {
            let pool = self.pool(&name, &request);
            self.answer(call, pool);
            return Ok(());
        }
        let job = Job::CreateMeshNetwork(name.clone(), on_demand(&request).into());
        self.run(job, move |machine, created| {
            let found = machine
                .find_network(&name)
                .map(|network| network.id.clone());
            match (created, found) {
                (Err(error), Err(_)) => return machine.answer(call, Err(error)),
                (Ok(_), Ok(id)) => {
                    machine.networks.unbound.insert(id);
                }
                // Another host has been faster.
                _ => {}
            }
            let pool = machine.pool(&name, &request);
            machine.answer(call, pool);
        });
        Ok(())
    }

    fn pool(&mut self, name: &str, request: &RequestPool) -> Result<Value> {
        let network = self.find_network(name)?;
        check_options(network, &request.options)?;
        let fits = |(subnet, config): &(IpNet, &IPAMConfig)| {
            subnet.addr().is_ipv6() == request.v6
                && (request.pool.is_empty() || request.pool.parse() == Ok(*subnet))
                && (request.sub_pool.is_empty() || config.ip_range == request.sub_pool.as_str())
        };
        let setting = if request.v6 {
            "IPv6"
        } else {
            "its subnet or range"
        };
        let (subnet, config) = subnets(network)
            .find(fits)
            .ok_or_else(|| differs(network, setting))?;
        let gateway = format!("{}/{}", config.gateway, subnet.prefix_len());
        let pool = Pool {
            id: pool_id(&network.id, subnet),
            pool: subnet.to_string(),
            data: [("com.docker.network.gateway".into(), gateway)].into(),
        };
        self.networks.requested.insert(subnet, network.id.clone());
        Ok(json!(pool))
    }

    /// A network whose creation has failed would keep the user from correcting it.
    pub(super) fn release_pool(&mut self, call: Ticket, pool: &str) {
        match parse_pool_id(pool) {
            Some((id, _)) if self.networks.unbound.remove(&id) => {
                self.run(Job::RemoveMeshNetwork(id), move |machine, removed| {
                    machine.answer(call, removed.map(|_| Value::Null));
                });
            }
            _ => self.answer(call, Ok(Value::Null)),
        }
    }

    pub(super) fn create_network(&mut self, call: Ticket, request: &CreateNetwork) -> Result<()> {
        let wanted = plugin_server::requests::network(request)?;
        if wanted.options.contains_key(RESERVES) {
            self.answer(call, Ok(Value::Null));
            return Ok(());
        }
        let mut pools = request.ipv4.iter().chain(&request.ipv6);
        let is_ours = pools.all(|data| data.address_space == NAME);
        let first = wanted.pools.first();
        let id = first.and_then(|pool| self.networks.requested.get(&pool.subnet));
        let Some(id) = id.filter(|_| is_ours) else {
            return Err(Error::invalid(format!(
                "this driver needs --ipam-driver {NAME} --ipam-opt {OPTION}=NAME. Or run pontoon network create NAME"
            )));
        };
        let network = self.find_network(id)?.clone();
        check_options(&network, &wanted.options)?;
        if (wanted.enable_ipv4, wanted.enable_ipv6) != (network.enable_ipv4, network.enable_ipv6) {
            return Err(differs(&network, "IPv4 or IPv6"));
        }
        if network.internal && !wanted.internal {
            return Err(differs(&network, "being internal"));
        }
        for pool in &wanted.pools {
            if !pool.aux.is_empty()
                || subnets(&network).all(|(_, config)| config.gateway.get() != pool.gateway)
            {
                return Err(Error::invalid(
                    "the mesh chooses the gateway, and Docker cannot reserve addresses in it: use a range instead",
                ));
            }
        }
        self.bind(Some(call), wanted.id, &network, self.wall_clock());
        Ok(())
    }

    pub(super) fn bind(
        &mut self,
        call: Option<Ticket>,
        id: String,
        network: &Inspect,
        created: SystemTime,
    ) {
        let binding = Binding {
            id: id.clone(),
            network: network.id.clone(),
            is_on_demand: is_on_demand(network),
            has_ipv6: network.enable_ipv6,
            created,
        };
        self.networks.bindings.insert(id.clone(), binding.clone());
        // The network is back if dockerd has run without its data. Its containers then wait for no other.
        self.networks.former.remove(&id);
        schedule(&mut self.surveys.networks_at, self.now);
        let network = network.id.clone();
        self.run(Job::SaveBinding(binding), move |machine, saved| {
            // The job that removes the file may have been faster.
            if !machine.networks.bindings.contains_key(&id) {
                machine.run(Job::RemoveBinding(id.clone()), |_, _| {});
            }
            // Without a call, Docker has the network already, and the next start of the service binds it again.
            let Some(call) = call else { return };
            if let Err(error) = saved {
                machine.unbind(None, id);
                return machine.answer(call, Err(error));
            }
            machine.networks.unbound.remove(&network);
            machine.networks.awaiting_anchor.push(call);
            if let Some(late) = machine.calls.get_mut(&call) {
                *late = (late.0.min(machine.now + WAIT_FOR_ANCHOR), Ok(Value::Null));
            }
        });
    }

    /// The mesh keeps its network.
    pub(super) fn unbind(&mut self, call: Option<Ticket>, id: String) {
        // The id becomes the name of a file, so it has to be a known one.
        let Some(binding) = self.networks.bindings.remove(&id) else {
            return self.answer_all(call, &Ok(Value::Null));
        };
        if !binding.is_on_demand && !self.mesh.removed.contains(&binding.network) {
            self.networks.former.insert(id.clone(), binding.network);
            self.survey_after_failure();
        }
        self.run(Job::RemoveBinding(id), move |machine, removed| {
            machine.answer_all(call, &removed.map(|_| Value::Null));
        });
    }

    pub(super) fn advance_anchors(&mut self) {
        if self.networks.is_anchoring {
            return;
        }
        let live = self.mesh.networks.iter().map(|network| &network.id);
        let bound = live.filter(|id| self.bindings().any(|binding| binding.network == **id));
        let wanted = BTreeSet::from_iter(bound.cloned());
        let must_wait = self.networks.anchor_at.is_some_and(|at| at > self.now);
        if must_wait || self.networks.anchors.as_ref() == Some(&wanted) {
            for call in std::mem::take(&mut self.networks.awaiting_anchor) {
                self.answer(call, Ok(Value::Null));
            }
            return;
        }
        self.networks.is_anchoring = true;
        self.run(Job::SetAnchors(wanted.clone()), move |machine, set| {
            machine.networks.is_anchoring = false;
            machine.networks.anchors = set.is_ok().then_some(wanted);
            machine.networks.anchor_at = set.is_err().then(|| machine.now + RETRY);
        });
    }
}

#[test]
fn the_containers_of_a_network_that_comes_back_lack_nothing() {
    let start = (std::time::Instant::now(), SystemTime::now());
    let mut machine = Machine::new(start, Vec::new(), Vec::new(), BTreeMap::new());
    let mut container = crate::container::Container::default();
    container.state.status = "exited".into();
    let networks = &mut container.network_settings.networks;
    networks.entry("shop".into()).or_default().network_id = "dockers".into();
    let network = Inspect::default();
    machine.bind(None, "dockers".into(), &network, start.1);
    machine.unbind(None, "dockers".into());
    assert!(machine.give_back(&container, None));
    machine.bind(None, "dockers".into(), &network, start.1);
    assert!(!machine.give_back(&container, None));
}
