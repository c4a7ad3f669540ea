//! `ipvlan`: containers are on the network behind an interface of the host and share its MAC.

use cnm::driver::{Capability, Driver, Gateway, Host, Parent};
use cnm::model::{Endpoint, Network, Scope};
use engine_types::{Error, Result};
use netstate::{IpvlanFlag, IpvlanMode, LinkKind, Ns, Row};

use crate::options;
use crate::parent::{self, ParentLink};

pub struct Ipvlan;

impl Driver for Ipvlan {
    fn name(&self) -> &'static str {
        "ipvlan"
    }

    fn capability(&self) -> Capability {
        Capability {
            scope: Scope::Local,
            addresses: true,
            macs: false,
            multi_host: true,
            on_demand: false,
        }
    }

    fn gateway(&self, network: &Network) -> Gateway {
        match (parent::is_isolated(network), mode(network)) {
            (true, _) => Gateway::Nowhere,
            (false, Ok(IpvlanMode::L3 | IpvlanMode::L3s)) => Gateway::Interface,
            (false, _) => Gateway::Router,
        }
    }

    /// IPv6 routers advertise themselves.
    fn needs_gateway_address(&self, _network: &Network, v6: bool) -> bool {
        !v6
    }

    fn parent(&self, network: &Network) -> Option<Parent> {
        Some(ParentLink::of(network).requirement("ipvlan"))
    }

    /// Networks cannot share a parent, because the kernel has one mode for all ipvlan links on it.
    fn validate(&self, network: &Network, others: &[&Network]) -> Result<()> {
        mode(network)?;
        flag(network)?;
        parent::validate(network, self.name())?;
        match others
            .iter()
            .find(|other| parent::is_shared(network, other))
        {
            Some(other) => Err(Error::system(format!(
                "network di-{:.12} is already using parent interface {}",
                other.id,
                network.option(options::PARENT).unwrap_or_default()
            ))),
            None => Ok(()),
        }
    }

    fn network_rows(&self, network: &Network, _host: &Host) -> Vec<Row> {
        parent::network_rows(network)
    }

    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
        // `validate` checked the options when the network was created.
        let mode = mode(network).unwrap_or(IpvlanMode::L2);
        let flag = flag(network).unwrap_or(IpvlanFlag::Private);
        parent::endpoint_rows(network, endpoint, sandbox, |parent| LinkKind::Ipvlan {
            parent,
            mode,
            flag,
        })
    }
}

fn mode(network: &Network) -> Result<IpvlanMode> {
    let text = match network.option(options::IPVLAN_MODE) {
        None | Some("") => return Ok(IpvlanMode::L2),
        Some(text) => text,
    };
    let mut all = IpvlanMode::ALL.into_iter();
    all.find(|mode| mode.name() == text).ok_or_else(|| {
        Error::system(format!(
            "requested ipvlan mode '{text}' is not valid, 'l2' mode is the ipvlan driver default"
        ))
    })
}

fn flag(network: &Network) -> Result<IpvlanFlag> {
    let text = match network.option(options::IPVLAN_FLAG) {
        None | Some("") => return Ok(IpvlanFlag::Bridge),
        Some(text) => text,
    };
    let mut all = IpvlanFlag::ALL.into_iter();
    all.find(|flag| flag.name() == text).ok_or_else(|| {
        Error::system(format!(
            "requested ipvlan flag '{text}' is not valid, 'bridge' is the ipvlan driver default"
        ))
    })
}
