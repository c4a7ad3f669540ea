//! Interfaces that a user puts into containers beside those of their networks: `pontoon attach`.

use std::net::IpAddr;

use engine_types::{Error, Result, id};
use ipnet::IpNet;
use netstate::{Link, LinkKind, Mac, Ns, Row};

use super::Controller;
use super::transition::{TransitionScope, transition};
use crate::context::Context;
use crate::desired::network_rows;
use crate::model::interface_options::check_interface_name;
use crate::model::{AttachedInterface, HostLink, endpoint_mac};
use crate::sandbox::announce::announce;

/// An interface that the user wants in a container, as text.
#[derive(Clone, Debug, Default)]
pub struct AttachRequest {
    /// The host's bridge or interface
    pub to: String,
    /// With the subnet's prefix length.
    pub address: String,
    /// Empty to keep the container's default route.
    pub gateway: String,
    /// Name in the container; empty for the first free one.
    pub name: String,
    /// Empty for one that follows from the address.
    pub mac: String,
}

impl Controller {
    /// Plans a further interface for a container that has `present` ones and is on this number of networks. Changes nothing.
    pub async fn plan_interface(
        &self,
        container_id: &str,
        request: AttachRequest,
        present: &[AttachedInterface],
        networks: usize,
    ) -> Result<AttachedInterface> {
        let (address, gateway) = parse_addresses(&request)?;
        let to = find_host_link(&self.0, &request.to).await?;
        let state = self.0.state();
        let attached = state.sandboxes.values().flat_map(|s| &s.spec.interfaces);
        let has_address = |other: &AttachedInterface| {
            other.to.name() == to.name() && other.address.addr() == address.addr()
        };
        if attached.chain(present).any(has_address) {
            return Err(Error::conflict(format!(
                "an interface on {} has the address {} already",
                to.name(),
                address.addr()
            )));
        }
        let sandbox = state.sandboxes.get(container_id);
        let is_used = |name: &str| {
            sandbox.is_some_and(|sandbox| sandbox.has_interface(name))
                || present.iter().any(|interface| interface.name == name)
        };
        let name = match &*request.name {
            // The container's networks have the first ones.
            "" => (networks.max(1)..)
                .map(|number| format!("eth{number}"))
                .find(|name| !is_used(name))
                .ok_or_else(|| Error::system("no interface name is free"))?,
            name if is_used(name) => {
                return Err(Error::conflict(format!(
                    "the container has an interface {name} already"
                )));
            }
            name => check_interface_name(name)?.to_owned(),
        };
        let id = id::random()?;
        Ok(AttachedInterface {
            mac: match &*request.mac {
                "" => endpoint_mac(Some(address.addr()), &id),
                text => Mac::parse(text)
                    .filter(|mac| mac.0[0] & 1 == 0)
                    .ok_or_else(|| Error::invalid(format!("invalid MAC address: {text}")))?,
            },
            id,
            name,
            to,
            address,
            gateway,
        })
    }

    /// Replaces the interfaces of a running container that belong to none of its networks.
    pub async fn set_interfaces(
        &self,
        container_id: &str,
        interfaces: Vec<AttachedInterface>,
    ) -> Result<()> {
        let context = &self.0;
        let _lock = context.lock_sandbox(container_id).await;
        let scope = TransitionScope {
            container: container_id,
            networks: Vec::new(),
            force: false,
        };
        let former = context
            .state()
            .sandbox(container_id)?
            .spec
            .interfaces
            .clone();
        let new = interfaces.iter().find(|new| !former.contains(new)).cloned();
        transition(context, scope, |state, _| {
            let mut sandbox = state.sandbox(container_id)?.clone();
            sandbox.spec.interfaces = interfaces;
            Ok(Some(sandbox))
        })
        .await?;
        let ns = context.state().sandbox(container_id)?.ns();
        if let (Some(new), Some(ns)) = (new, ns) {
            let other = new.gateway.or_else(|| new.address.hosts().next());
            announce(context, container_id, &ns, new.address.addr(), other).await;
        }
        Ok(())
    }
}

fn parse_addresses(request: &AttachRequest) -> Result<(IpNet, Option<IpAddr>)> {
    let text = &request.address;
    let address: IpNet = text.parse().map_err(|_| {
        Error::invalid(format!(
            "invalid address {text:?}: want one with its prefix length, such as 192.168.1.7/24"
        ))
    })?;
    let ip = address.addr();
    if ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() {
        return Err(Error::invalid(format!(
            "no interface can have the address {ip}"
        )));
    }
    let text = &request.gateway;
    if text.is_empty() {
        return Ok((address, None));
    }
    let gateway: Option<IpAddr> = text.parse().ok();
    match gateway.filter(|gateway| address.contains(gateway) && *gateway != ip) {
        Some(gateway) => Ok((address, Some(gateway))),
        None => Err(Error::invalid(format!(
            "invalid gateway {text:?}: want another address of the subnet {}",
            address.trunc()
        ))),
    }
}

async fn find_host_link(context: &Context, name: &str) -> Result<HostLink> {
    check_interface_name(name)?;
    check_not_of_network(context, name)?;
    let kind = async |name: &str| {
        let kind = context.kernel.link_kind(name.to_owned()).await;
        kind.map_err(Error::system)
    };
    let found = kind(name).await?;
    if found.as_deref() == Some("bridge") {
        return Ok(HostLink::Bridge(name.into()));
    }
    // Also if the link exists: we may have created it for another container.
    if let Some((parent, id)) = parse_vlan(name)
        && kind(parent).await?.is_some()
    {
        return Ok(HostLink::Vlan {
            name: name.into(),
            parent: parent.into(),
            id,
        });
    }
    match found {
        Some(_) => Ok(HostLink::Interface(name.into())),
        None if name.starts_with("br") => Ok(HostLink::Bridge(name.into())),
        None => Err(Error::not_found(format!(
            "the host has no interface {name}. To create a bridge, choose a name that begins with \"br\""
        ))),
    }
}

/// Addresses on the bridge of a network are allocated, so containers have to join that network.
fn check_not_of_network(context: &Context, bridge: &str) -> Result<()> {
    let state = context.state();
    let is_bridge = |row: &Row| match row {
        Row::Link(Link { ns, name, kind, .. }) => {
            *ns == Ns::Host && name == bridge && *kind == LinkKind::Bridge
        }
        _ => false,
    };
    let mut networks = state.all_networks();
    match networks.find(|network| network_rows(&state, network).1.iter().any(is_bridge)) {
        Some(network) => Err(Error::invalid(format!(
            "{bridge} is the bridge of the network {0}: use `docker network connect {0}`",
            network.name
        ))),
        None => Ok(()),
    }
}

/// Splits `eth1.50` into the parent's name and the VLAN's id.
fn parse_vlan(name: &str) -> Option<(&str, u16)> {
    let (parent, id) = name.rsplit_once('.')?;
    let id = id.parse().ok().filter(|id| (1..=4094).contains(id))?;
    Some((parent, id))
}
