//! The host's link under a macvlan or ipvlan network (`-o parent=`).
//!
//! ```text
//!   eth1      an existing link, used as it is
//!   eth1.50   an existing link, or else VLAN 50 on eth1, created here and removed with the last network on it
//!   (none)    dm-<network>, one end of a veth pair; the other is alone in namespace mv-<network>
//! ```
//! Without a parent, containers only reach each other. Docker uses a dummy device for that. Not every kernel has those, and a
//! veth pair that leads nowhere does the same.

use cnm::driver;
use cnm::model::{Endpoint, Network};
use engine_types::{Error, Result};
use netstate::{Link, LinkKind, Ns, Parent, Row, VethPeer};

use crate::options;
use crate::rows::{addresses, link};

pub(crate) enum ParentLink<'a> {
    None,
    Existing(&'a str),
    /// A VLAN on `base`, unless there already is a link called `name`.
    Vlan {
        name: &'a str,
        base: &'a str,
        id: u16,
    },
}

impl<'a> ParentLink<'a> {
    pub fn of(network: &'a Network) -> Self {
        match network.option(options::PARENT) {
            None | Some("") => Self::None,
            Some(name) => match parse_vlan(name) {
                Ok((base, id)) => Self::Vlan { name, base, id },
                Err(_) => Self::Existing(name),
            },
        }
    }

    /// What the host needs for the network, and Docker's error message if it is missing.
    pub fn requirement(&self, kind: &'static str) -> driver::Parent {
        let (links, missing) = match self {
            Self::None => (Vec::new(), String::new()),
            Self::Existing(name) if name.contains('.') => (
                vec![name.to_string()],
                parse_vlan(name).err().unwrap_or_default(),
            ),
            Self::Existing(name) => (vec![name.to_string()], not_found(name)),
            Self::Vlan { name, base, .. } => {
                (vec![name.to_string(), base.to_string()], not_found(base))
            }
        };
        driver::Parent {
            kind,
            links,
            missing,
        }
    }
}

fn not_found(link: &str) -> String {
    format!("-o parent interface was not found on the host: {link}")
}

/// Splits `eth0.50` into link and VLAN id. The error is a message in Docker's words.
fn parse_vlan(name: &str) -> Result<(&str, u16), String> {
    let parts: Vec<&str> = name.split('.').collect();
    let [base, id] = parts[..] else {
        return Err(format!(
            "required interface name format is: name.vlan_id, ex. eth0.10 for vlan 10, instead received {name}"
        ));
    };
    let number: i64 = id.parse().map_err(|_| {
        format!("unable to parse a valid vlan id from: {name} (ex. eth0.10 for vlan 10)")
    })?;
    match u16::try_from(number) {
        Ok(id @ 1..=4094) => Ok((base, id)),
        _ => Err(format!(
            "vlan id must be between 1-4094, received: {number}"
        )),
    }
}

/// The name of the network's parent link.
fn link_name(network: &Network) -> String {
    match network.option(options::PARENT) {
        None | Some("") => format!("dm-{:.12}", network.id),
        Some(name) => name.to_string(),
    }
}

/// Refuses `lo` and names that no link can have.
pub(crate) fn validate(network: &Network, driver: &str) -> Result<()> {
    match network.option(options::PARENT) {
        Some("lo") => Err(Error::system(format!(
            "loopback interface is not a valid {driver} parent link"
        ))),
        Some(name) if name.len() > 15 || name.contains(['/', ' ']) => {
            Err(Error::system(not_found(name)))
        }
        _ => Ok(()),
    }
}

/// Whether both networks have the same parent.
pub(crate) fn is_shared(a: &Network, b: &Network) -> bool {
    link_name(a) == link_name(b)
}

/// Whether containers reach nobody outside the network.
pub(crate) fn is_isolated(network: &Network) -> bool {
    network.internal || matches!(ParentLink::of(network), ParentLink::None)
}

/// The parent link, if it is created here.
pub(crate) fn network_rows(network: &Network) -> Vec<Row> {
    match ParentLink::of(network) {
        ParentLink::None => {
            let ns = Ns::Named(format!("mv-{:.12}", network.id));
            let peer = VethPeer {
                ns: ns.clone(),
                name: "end".into(),
                mac: None,
            };
            vec![
                Row::Netns(ns),
                Row::Link(link(
                    &Ns::Host,
                    &link_name(network),
                    LinkKind::Veth { peer },
                )),
            ]
        }
        ParentLink::Existing(_) => Vec::new(),
        ParentLink::Vlan { name, base, id } => {
            let parent = base.to_string();
            vec![Row::Link(link(
                &Ns::Host,
                name,
                LinkKind::Vlan { parent, id },
            ))]
        }
    }
}

/// The container's interface, with its addresses.
pub(crate) fn endpoint_rows(
    network: &Network,
    endpoint: &Endpoint,
    sandbox: &Ns,
    kind: impl FnOnce(Parent) -> LinkKind,
) -> Vec<Row> {
    let parent = Parent {
        ns: Ns::Host,
        name: link_name(network),
    };
    let kind = kind(parent);
    let has_mac = !matches!(kind, LinkKind::Ipvlan { .. });
    let mut rows = vec![Row::Link(Link {
        mac: has_mac.then_some(endpoint.mac),
        ..link(sandbox, &endpoint.ifname, kind)
    })];
    rows.extend(addresses(endpoint, sandbox));
    rows
}
