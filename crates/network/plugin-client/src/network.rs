//! Calls a plugin's network driver for `cnm`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Instant;

use async_trait::async_trait;
use cnm::model::SandboxSpec;
use cnm::model::{Endpoint, Joined, Mapping, Network, Pool, Scope, StaticRoute};
use cnm::plugin::{Answer, Assigned, NetworkPlugin, Node};
use engine_types::{ErrorKind, Result};
use ipnet::IpNet;
use netstate::Mac;

use crate::client::{CallError, Client, WHILE_HANGING};
use crate::options;
use crate::wire::network as wire;
use crate::wire::{Empty, readable};

/// The address spaces of Docker's own IPAM drivers.
const NULL_SPACE: &str = "null";
const LOCAL_SPACE: &str = "LocalDefault";
const GLOBAL_SPACE: &str = "GlobalDefault";
/// Maximum length of an interface name. A prefix must leave room for a digit.
const MAX_NAME: usize = 15;
const MAX_PREFIX: usize = MAX_NAME - 1;
/// Maximum number of routes of one endpoint.
const MAX_ROUTES: usize = 1024;
/// Maximum size of the options of a swarm's network. Each task has a copy.
const MAX_OPTIONS: usize = 16 << 10;

pub struct NetworkDriver {
    client: Client,
    scope: Scope,
    multi_host: bool,
    checks_gateways: bool,
}

impl NetworkDriver {
    /// Asks the driver for its capabilities.
    pub async fn start(client: Client) -> Result<Self> {
        let answer: wire::Capabilities = client.call("NetworkDriver.GetCapabilities", &()).await?;
        let invalid = |why: String| client.invalid_answer("NetworkDriver.GetCapabilities", &why);
        let scope = scope(&answer.scope).map_err(invalid)?;
        let connectivity = match answer.connectivity_scope.as_str() {
            "" => scope,
            text => self::scope(text).map_err(invalid)?,
        };
        Ok(Self {
            scope,
            multi_host: connectivity == Scope::Global,
            checks_gateways: answer.gw_alloc_checker,
            client,
        })
    }

    /// Sends one of the calls that remove an endpoint. A plugin that hangs does not get the full time for each of them.
    async fn undo(&self, method: &'static str, endpoint: &Endpoint) -> Result<()> {
        let mut end = self.client.deadline();
        if self.client.hangs() {
            end = Instant::now() + WHILE_HANGING;
        }
        let request = endpoint_request(endpoint);
        let Empty {} = self.client.call_until(end, method, &request).await?;
        Ok(())
    }

    /// Ignores the error of a plugin that does not implement the method: older plugins need not.
    fn optional(called: std::result::Result<Empty, CallError>) -> Result<()> {
        match called {
            Err(error) if error.is_unknown_method() => Ok(()),
            called => Ok(called.map(drop)?),
        }
    }
}

fn scope(text: &str) -> std::result::Result<Scope, String> {
    match text {
        "local" => Ok(Scope::Local),
        "global" => Ok(Scope::Global),
        other => Err(format!(
            "invalid capability: expecting 'local' or 'global', got {other:?}"
        )),
    }
}

fn endpoint_request(endpoint: &Endpoint) -> wire::EndpointRequest {
    wire::EndpointRequest {
        network: endpoint.network.clone(),
        endpoint: endpoint.id.clone(),
        options: Default::default(),
    }
}

#[async_trait]
impl NetworkPlugin for NetworkDriver {
    fn scope(&self) -> Scope {
        self.scope
    }

    fn activation(&self) -> u64 {
        self.client.activation
    }

    fn is_multi_host(&self) -> bool {
        self.multi_host
    }

    async fn discover(&self, node: &Node, present: bool) -> Result<()> {
        let request = wire::Discovery {
            kind: wire::NODE,
            data: wire::NodeData {
                address: node.address.to_string(),
                bind_address: String::new(),
                own: node.own,
            },
        };
        let method = match present {
            true => "NetworkDriver.DiscoverNew",
            false => "NetworkDriver.DiscoverDelete",
        };
        Self::optional(self.client.call(method, &request).await)
    }

    async fn skips_gateway(&self, network: &Network) -> Result<(bool, bool)> {
        if !self.checks_gateways {
            return Ok((false, false));
        }
        let request = wire::GwAllocCheck {
            options: options::network_options(network),
        };
        let answer: wire::GwAllocChecked = self
            .client
            .call("NetworkDriver.GwAllocCheck", &request)
            .await?;
        Ok((answer.skip_ipv4, answer.skip_ipv6))
    }

    async fn allocate_network(
        &self,
        id: &str,
        options: &BTreeMap<String, String>,
        subnets: &[(IpNet, Option<IpAddr>)],
    ) -> Result<BTreeMap<String, String>> {
        let method = "NetworkDriver.AllocateNetwork";
        let mut request = wire::CreateNetwork {
            network: id.into(),
            options: options
                .iter()
                .map(|(k, v)| (k.clone(), v.as_str().into()))
                .collect(),
            ..Default::default()
        };
        for (subnet, gateway) in subnets {
            let gateway = gateway.map(|ip| format!("{ip}/{}", subnet.prefix_len()));
            let of_family = match subnet {
                IpNet::V4(_) => &mut request.ipv4,
                IpNet::V6(_) => &mut request.ipv6,
            };
            of_family.push(wire::IpamData {
                pool: subnet.to_string(),
                gateway: gateway.unwrap_or_default(),
                ..Default::default()
            });
        }
        let answer = self.client.call(method, &request).await;
        let wire::Allocated { options } =
            answer.map_err(|error| error.with_refusal_as(ErrorKind::Forbidden))?;
        if options
            .iter()
            .map(|(k, v)| k.len() + v.len())
            .sum::<usize>()
            > MAX_OPTIONS
        {
            let why = format!("its options have more than {MAX_OPTIONS} bytes");
            return Err(self.client.invalid_answer(method, &why).into());
        }
        Ok(options)
    }

    async fn free_network(&self, id: &str) -> Result<()> {
        let request = wire::NetworkRequest { network: id.into() };
        let answer = self
            .client
            .call("NetworkDriver.FreeNetwork", &request)
            .await;
        let Empty {} = answer.map_err(|error| error.with_refusal_as(ErrorKind::Forbidden))?;
        Ok(())
    }

    async fn create_network(&self, network: &Network) -> Result<()> {
        let request = wire::CreateNetwork {
            network: network.id.clone(),
            options: options::network_options(network),
            ipv4: pools(network, false),
            ipv6: pools(network, true),
        };
        let Empty {} = self
            .client
            .call("NetworkDriver.CreateNetwork", &request)
            .await?;
        Ok(())
    }

    async fn delete_network(&self, id: &str) -> Result<()> {
        let request = wire::NetworkRequest { network: id.into() };
        match self
            .client
            .call("NetworkDriver.DeleteNetwork", &request)
            .await
        {
            Ok(Empty {}) => Ok(()),
            // A plugin that has forgotten the network would refuse for ever.
            Err(error) if error.is_refusal() => {
                tracing::warn!(plugin = self.client.plugin, network = id, %error, "the plugin has failed to delete a network");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn create_endpoint(&self, endpoint: &Endpoint, spec: &SandboxSpec) -> Result<Assigned> {
        let method = "NetworkDriver.CreateEndpoint";
        let text = |address: Option<IpNet>| address.map_or_default(|a| a.to_string());
        let mac = endpoint.known_mac().map(|mac| mac.to_string());
        let request = wire::CreateEndpoint {
            network: endpoint.network.clone(),
            endpoint: endpoint.id.clone(),
            interface: wire::Interface {
                address: text(endpoint.ipv4),
                address_ipv6: text(endpoint.ipv6),
                mac: mac.unwrap_or_default(),
            },
            options: options::endpoint_options(endpoint, spec),
        };
        let called = self.client.call(method, &request).await;
        let answer = match called {
            Ok(answer) => {
                parse_assigned(answer).map_err(|why| self.client.invalid_answer(method, &why))
            }
            Err(error) => Err(error),
        };
        if answer.as_ref().is_err_and(CallError::may_have_acted)
            && let Err(error) = self.delete_endpoint(endpoint).await
        {
            tracing::debug!(endpoint = %endpoint.id, %error, "failed to delete an endpoint after its creation failed");
        }
        Ok(answer?)
    }

    async fn join(
        &self,
        endpoint: &Endpoint,
        sandbox: &Path,
        spec: &SandboxSpec,
    ) -> Result<Answer> {
        let method = "NetworkDriver.Join";
        let request = wire::Join {
            network: endpoint.network.clone(),
            endpoint: endpoint.id.clone(),
            sandbox: sandbox.display().to_string(),
            options: options::sandbox_options(spec),
        };
        let called = self.client.call(method, &request).await;
        let answer = called.and_then(|answer| {
            parse_joined(answer).map_err(|why| self.client.invalid_answer(method, &why))
        });
        if answer.as_ref().is_err_and(CallError::may_have_acted)
            && let Err(error) = self.leave(endpoint).await
        {
            tracing::debug!(endpoint = %endpoint.id, %error, "failed to undo a failed join");
        }
        Ok(answer?)
    }

    async fn program(&self, endpoint: &Endpoint, spec: &SandboxSpec) -> Result<Vec<Mapping>> {
        let request = wire::EndpointRequest {
            options: options::sandbox_options(spec),
            ..endpoint_request(endpoint)
        };
        let programmed = self
            .client
            .call("NetworkDriver.ProgramExternalConnectivity", &request)
            .await;
        Self::optional(programmed)?;
        if spec.ports.is_empty() {
            return Ok(Vec::new());
        }
        // Only for display. Traffic does not depend on it.
        let info: std::result::Result<wire::Info, _> = self
            .client
            .call(
                "NetworkDriver.EndpointOperInfo",
                &endpoint_request(endpoint),
            )
            .await;
        match info {
            Ok(info) => Ok(options::published_ports(&info.value)),
            Err(error) => {
                tracing::debug!(endpoint = %endpoint.id, %error, "plugin does not report its published ports");
                Ok(Vec::new())
            }
        }
    }

    async fn revoke(&self, endpoint: &Endpoint) -> Result<()> {
        let method = "NetworkDriver.RevokeExternalConnectivity";
        Self::optional(self.client.call(method, &endpoint_request(endpoint)).await)
    }

    async fn leave(&self, endpoint: &Endpoint) -> Result<()> {
        self.undo("NetworkDriver.Leave", endpoint).await
    }

    async fn delete_endpoint(&self, endpoint: &Endpoint) -> Result<()> {
        self.undo("NetworkDriver.DeleteEndpoint", endpoint).await
    }
}

/// Returns a network's address pools for the driver. Without IPAM, the pool contains all addresses.
fn pools(network: &Network, v6: bool) -> Vec<wire::IpamData> {
    let space = match (network.address_space.as_str(), network.scope) {
        ("", _) if network.ipam.driver == "null" => NULL_SPACE,
        ("", Scope::Local) if network.has_ipam_plugin() => "",
        ("", Scope::Local) => LOCAL_SPACE,
        ("", _) => GLOBAL_SPACE,
        (space, _) => space,
    };
    let data = |pool: &Pool| {
        let cidr = |ip: &IpAddr| format!("{ip}/{}", pool.subnet.prefix_len());
        wire::IpamData {
            address_space: space.to_string(),
            pool: pool.subnet.to_string(),
            gateway: pool.gateway.as_ref().map_or_default(cidr),
            aux_addresses: pool
                .aux
                .iter()
                .map(|(n, ip)| (n.clone(), cidr(ip)))
                .collect(),
        }
    };
    let of_family = network
        .pools
        .iter()
        .filter(|p| p.subnet.addr().is_ipv6() == v6);
    let mut all: Vec<_> = of_family.map(data).collect();
    let enabled = if v6 {
        network.enable_ipv6
    } else {
        network.enable_ipv4
    };
    if all.is_empty() && enabled {
        all.push(wire::IpamData {
            address_space: space.to_string(),
            pool: if v6 { "::/0" } else { "0.0.0.0/0" }.to_string(),
            ..Default::default()
        });
    }
    all
}

/// Validates an answer to `CreateEndpoint`.
pub fn parse_assigned(answer: wire::CreatedEndpoint) -> std::result::Result<Assigned, String> {
    let address = |text: &str, v6: bool| match text {
        "" => Ok(None),
        _ => {
            let parsed = text.parse::<IpNet>().ok();
            let parsed = parsed.filter(|a| a.addr().is_ipv6() == v6);
            let invalid = || format!("{:?} is not an address with its prefix", readable(text));
            parsed.map(Some).ok_or_else(invalid)
        }
    };
    let interface = answer.interface;
    let mac = match interface.mac.as_str() {
        "" => None,
        text => {
            let parsed = Mac::parse(text).filter(|mac| mac.0[0] & 1 == 0 && mac.0 != [0; 6]);
            let invalid = || format!("{:?} is not a MAC address", readable(text));
            Some(parsed.ok_or_else(invalid)?)
        }
    };
    Ok(Assigned {
        ipv4: address(&interface.address, false)?,
        ipv6: address(&interface.address_ipv6, true)?,
        mac,
    })
}

/// Validates an answer to `Join`.
pub fn parse_joined(answer: wire::Joined) -> std::result::Result<Answer, String> {
    let interface = answer.interface;
    let link = match interface.src_name.as_str() {
        "" => None,
        name => Some(check_link_name(name, MAX_NAME)?),
    };
    let prefix = match interface.dst_prefix.as_str() {
        "" => String::new(),
        prefix => check_link_name(prefix, MAX_PREFIX)?,
    };
    let mut gateways = Vec::new();
    for (label, text, v6) in [
        ("Gateway", &answer.gateway, false),
        ("GatewayIPv6", &answer.gateway_ipv6, true),
    ] {
        if !text.is_empty() {
            let parsed = text.parse::<IpAddr>().ok();
            let invalid = || format!("unable to parse {label} {:?}", readable(text));
            gateways.push(parsed.filter(|ip| ip.is_ipv6() == v6).ok_or_else(invalid)?);
        }
    }
    if answer.routes.len() > MAX_ROUTES {
        return Err(format!("more than {MAX_ROUTES} static routes"));
    }
    let routes = answer.routes.iter().map(route);
    Ok(Answer {
        joined: Joined {
            link,
            gateways,
            routes: routes.collect::<std::result::Result<_, _>>()?,
            no_gateway: answer.no_gateway,
            ..Joined::default()
        },
        prefix,
    })
}

fn route(route: &wire::StaticRoute) -> std::result::Result<StaticRoute, String> {
    let invalid = || {
        format!(
            "{:?} via {:?} is not a route",
            readable(&route.destination),
            readable(&route.next_hop)
        )
    };
    let dst: IpNet = route.destination.parse().map_err(|_| invalid())?;
    let via = match (route.route_type, route.next_hop.as_str()) {
        (wire::CONNECTED, _) => None,
        (0, text) => Some(text.parse::<IpAddr>().map_err(|_| invalid())?),
        _ => return Err(invalid()),
    };
    let same_family = via.is_none_or(|via| via.is_ipv6() == dst.addr().is_ipv6());
    match same_family {
        true => Ok(StaticRoute {
            dst: dst.trunc(),
            via,
        }),
        false => Err(invalid()),
    }
}

/// Checks that a name is valid for a network interface.
fn check_link_name(name: &str, max: usize) -> std::result::Result<String, String> {
    let is_valid = |b: u8| b.is_ascii_graphic() && !matches!(b, b'/' | b':' | b'%');
    match name.len() <= max && !matches!(name, "." | "..") && name.bytes().all(is_valid) {
        true => Ok(name.to_string()),
        false => Err(format!(
            "{:?} is not the name of a network interface",
            readable(name)
        )),
    }
}
