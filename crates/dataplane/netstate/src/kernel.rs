//! Everything that this crate holds open or remembers about the kernel.

use std::collections::BTreeMap;

use rustix::io::Errno;

use crate::bpf::policy_filter::PolicyFilters;
use crate::bpf::{Balancer, FastPath, NetnsCookie};
use crate::error::Error;
use crate::namespaces::Namespaces;
use crate::nftables::cache::Cache;
use crate::row::Ns;
use crate::rtnetlink::link::{self, ObservedLink};

pub struct Kernel {
    pub namespaces: Namespaces,
    pub nftables: Cache,
    /// Alias of our links and prefix of our nftables tables.
    pub mark: String,
    /// `None` if this host has no load balancing in sockets.
    pub balancer: Option<Balancer>,
    /// One for each namespace with VXLAN sockets: the host's, and that of encrypted networks.
    pub fast_paths: BTreeMap<Ns, FastPath>,
    /// `None` while no policy filter is declared.
    pub policy_filters: Option<PolicyFilters>,
    /// The links that have policy filters, as the programs know them: by the namespace's cookie and
    /// the index.
    pub filtered: BTreeMap<(Ns, String), (NetnsCookie, u32)>,
    /// Whether the kernel has refused a filter of traffic control as unknown.
    pub lacks_link_filters: bool,
    /// Names of the links that were seen so far, by index. Notifications about entries only have the index.
    pub link_names: BTreeMap<Ns, BTreeMap<u32, String>>,
    /// Routes into these networks are ours, whatever link they are on.
    pub own_routes_to: Vec<ipnet::IpNet>,
}

impl Kernel {
    /// Looks up links by name. The result has `None` for each link that does not exist.
    pub fn links(&mut self, ns: &Ns, names: &[&str]) -> Result<Vec<Option<ObservedLink>>, Error> {
        let namespace = self.namespaces.get(ns)?;
        let messages = names.iter().map(|name| link::get(name)).collect();
        let answers = namespace.rtnetlink.batch(messages);
        let mut found = Vec::with_capacity(names.len());
        for (name, answer) in names.iter().zip(answers) {
            found.push(match answer {
                Ok(Some((_, body))) => link::parse(&body),
                Ok(None) => None,
                Err(nack) if nack.errno == Errno::NODEV => None,
                Err(nack) => {
                    return Err(Error::new(
                        format!("cannot look up link {name}"),
                        nack.errno,
                    ));
                }
            });
        }
        let known = self.link_names.entry(ns.clone()).or_default();
        for link in found.iter().flatten() {
            known.insert(link.index, link.name.clone());
        }
        Ok(found)
    }

    pub fn link(&mut self, ns: &Ns, name: &str) -> Result<Option<ObservedLink>, Error> {
        Ok(self.links(ns, &[name])?.pop().flatten())
    }
}
