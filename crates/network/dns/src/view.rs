//! The data from which one sandbox's queries are answered: names in its networks, its own links, and its upstreams.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::attempts::DEFAULT_TIMEOUT;
use crate::cache::Cache;
use crate::gate::Gate;
use crate::upstream::Upstream;
use crate::zone::{SharedZone, Zone};

/// All names also resolve with this at their end. A host sends only such names to its resolver.
pub const SUFFIX: &str = ".pontoon.internal";

/// Returns the entry in a zone by which a container of this host's Docker hides those of the same name on other hosts.
pub fn local_name(container: &str) -> String {
    format!("/{container}")
}

/// Returns the entry in a zone for an alias that counts only while no container has the alias itself.
pub fn fallback_name(alias: &str) -> String {
    format!("~{alias}")
}

/// Returns the entry in a zone by which the members of a stack or Compose project find their own service.
pub fn project_name(project: &str, alias: &str) -> String {
    format!("{project}/{alias}").to_lowercase()
}

/// Lower-case names on Docker's own networks, with their addresses. Docker answers for a name that has none here.
pub type DockersNames = BTreeMap<String, Vec<IpAddr>>;

/// Everything that one sandbox can resolve.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Names the sandbox in reports of failed lookups.
    pub sandbox: String,
    /// In search order.
    pub networks: Vec<NetworkView>,
    /// The sandbox's stack or Compose project, whose names come before those of strangers.
    pub project: Option<String>,
    /// Names of that project. While nothing runs under one, it has no address.
    pub project_names: BTreeSet<String>,
    pub upstreams: Vec<Upstream>,
    /// The `options timeout` of `resolv.conf`, if it has one.
    pub timeout: Option<Duration>,
    /// Replies of the upstreams. Views can share a cache if they ask the same servers from the same namespace.
    pub cache: Arc<Cache>,
    /// Whether the user set `ndots`. If so, single-label names are not forwarded.
    pub ndots_set: bool,
    pub gate: Option<Arc<dyn Gate>>,
    /// The upstream is Docker's resolver, at the same address as this one. It gives its containers' names ten minutes to live, so its
    /// replies are not cached.
    pub is_before_docker: bool,
}

/// One network of a sandbox.
#[derive(Clone, Debug, Default)]
pub struct NetworkView {
    pub zone: SharedZone,
    /// The sandbox's links (`--link`): lower-case name by lower-case alias.
    pub links: BTreeMap<String, String>,
    /// They come before the names of this network and of later ones.
    pub dockers_names: DockersNames,
}

/// The names among which a lookup searches, on all networks.
#[derive(Clone, Copy)]
enum Round {
    Links,
    Project,
    All,
}

impl View {
    /// Returns the addresses of `name`, which is in lower case and without a dot at the end. Returns `None` if the
    /// name is unknown.
    ///
    /// `a.b.c` is looked up as a name, then as `a.b` in network `c`, then as `a` in network `b.c`. Each time, the links come first,
    /// and then the names of the sandbox's project. The first match counts, even if it has no address of the wanted family.
    pub fn lookup(&self, name: &str) -> Option<Vec<IpAddr>> {
        let whole = name;
        let name = name.trim_suffix(SUFFIX);
        let dots = name.rmatch_indices('.');
        let qualified = dots.map(|(dot, _)| (&name[..dot], Some(&name[dot + 1..])));
        for (host, network) in std::iter::once((name, None)).chain(qualified) {
            let is_in = |zone: &Zone| network.is_none_or(|n| zone.network.eq_ignore_ascii_case(n));
            let own = self.project.as_ref().map(|own| project_name(own, host));
            for round in [Round::Links, Round::Project, Round::All] {
                if matches!(round, Round::All)
                    && network.is_none()
                    && self.project_names.contains(host.trim_prefix("tasks."))
                {
                    return Some(Vec::new());
                }
                for network_view in &self.networks {
                    let name = match (round, network_view.links.get(host), &own) {
                        (Round::Links, Some(target), _) => target,
                        (Round::Project, None, Some(own)) => own,
                        (Round::All, None, _) => host,
                        _ => continue,
                    };
                    if host == whole
                        && let Some(addresses) = network_view.dockers_names.get(host)
                    {
                        return (!addresses.is_empty()).then(|| addresses.clone());
                    }
                    let zone = network_view.zone.read();
                    if is_in(&zone)
                        && let Some(addresses) = self.addresses(&zone, name)
                    {
                        return Some(addresses);
                    }
                }
            }
        }
        None
    }

    fn addresses(&self, zone: &Zone, name: &str) -> Option<Vec<IpAddr>> {
        if self.is_before_docker
            && let Some(addresses) = zone.addresses(&local_name(name))
        {
            return Some(addresses);
        }
        zone.addresses(name)
            .or_else(|| zone.addresses(&fallback_name(name)))
    }

    /// Returns `<primary name>.<network>` for an address.
    pub(crate) fn reverse(&self, address: &IpAddr) -> Option<String> {
        self.networks.iter().find_map(|network_view| {
            let zone = network_view.zone.read();
            let name = zone.pointer(address)?;
            Some(format!("{name}.{}", zone.network))
        })
    }

    /// Whether the upstreams' replies may be cached. systemd-resolved has its own cache, which it empties when a VPN starts.
    pub(crate) fn may_cache(&self) -> bool {
        let first = self.upstreams.first();
        !self.is_before_docker && first.is_none_or(|first| first.addr.ip() != SYSTEMD_STUB)
    }

    pub(crate) fn timeout(&self) -> Duration {
        // Docker's resolver gives its first server four seconds, whatever the option says.
        if self.is_before_docker {
            return DEFAULT_TIMEOUT;
        }
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Lists the upstreams except this resolver itself.
    pub(crate) fn usable_upstreams(&self) -> Vec<Upstream> {
        let own = |upstream: &&Upstream| {
            self.is_before_docker || upstream.from_host || upstream.addr.ip() != OWN_ADDRESS
        };
        self.upstreams.iter().filter(own).copied().collect()
    }
}

/// The address at which the sandbox reaches this resolver.
const OWN_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 11));
pub const SYSTEMD_STUB: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 53));
