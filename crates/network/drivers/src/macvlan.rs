//! `macvlan`: containers are on the network behind an interface of the host, each with a MAC of its own.

use cnm::driver::{Capability, Driver, Gateway, Host, Parent};
use cnm::model::{Endpoint, Network, Scope};
use engine_types::{Error, Result};
use netstate::{LinkKind, MacvlanMode, Ns, Row};

use crate::options;
use crate::parent::{self, ParentLink};

pub struct Macvlan;

impl Driver for Macvlan {
    fn name(&self) -> &'static str {
        "macvlan"
    }

    fn capability(&self) -> Capability {
        Capability {
            scope: Scope::Local,
            addresses: true,
            macs: true,
            multi_host: true,
            on_demand: false,
        }
    }

    fn gateway(&self, network: &Network) -> Gateway {
        match parent::is_isolated(network) {
            true => Gateway::Nowhere,
            false => Gateway::Router,
        }
    }

    /// IPv6 routers advertise themselves.
    fn needs_gateway_address(&self, _network: &Network, v6: bool) -> bool {
        !v6
    }

    fn parent(&self, network: &Network) -> Option<Parent> {
        Some(ParentLink::of(network).requirement("macvlan"))
    }

    /// Networks may share a parent, unless one of them is in mode `passthru`, which takes all packets that arrive there.
    fn validate(&self, network: &Network, others: &[&Network]) -> Result<()> {
        let own_mode = mode(network)?;
        parent::validate(network, self.name())?;
        let parent = network.option(options::PARENT).unwrap_or_default();
        for other in others
            .iter()
            .filter(|other| parent::is_shared(network, other))
        {
            if own_mode == MacvlanMode::Passthru {
                return Err(Error::system(format!(
                    "cannot use mode passthru, macvlan network {} is already using parent interface {parent}",
                    other.id
                )));
            }
            if mode(other)? == MacvlanMode::Passthru {
                return Err(Error::system(format!(
                    "macvlan network {} is already using parent interface {parent} in mode passthru",
                    other.id
                )));
            }
        }
        Ok(())
    }

    fn network_rows(&self, network: &Network, _host: &Host) -> Vec<Row> {
        parent::network_rows(network)
    }

    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
        // `validate` checked the mode when the network was created.
        let mode = mode(network).unwrap_or(MacvlanMode::Private);
        parent::endpoint_rows(network, endpoint, sandbox, |parent| LinkKind::Macvlan {
            parent,
            mode,
        })
    }
}

fn mode(network: &Network) -> Result<MacvlanMode> {
    let text = match network.option(options::MACVLAN_MODE) {
        None | Some("") => return Ok(MacvlanMode::Bridge),
        Some(text) => text,
    };
    let mut all = MacvlanMode::ALL.into_iter();
    all.find(|mode| mode.name() == text).ok_or_else(|| {
        Error::system(format!(
            "requested macvlan mode '{text}' is not valid, 'bridge' mode is the macvlan driver default"
        ))
    })
}
