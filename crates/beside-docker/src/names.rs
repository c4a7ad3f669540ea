//! Decides which network answers for a name that is on several, as Docker does among its own (moby, `Endpoint.Less`).
//!
//! At a boot, until Docker's API answers, a name that is hidden for one container of the host is hidden for all.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use cnm::model::SearchOrder;
use engine_types::id;
use engine_types::network::{EndpointSettings, Inspect};

use crate::container::{Container, addresses, gateways};

/// The containers that have each lower-case name.
type Holders<'a> = BTreeMap<String, Vec<&'a Container>>;

/// The names on Docker's own networks.
pub struct LocalNames<'a> {
    /// The mesh's networks by their ids in Docker.
    mesh: BTreeMap<&'a str, &'a Inspect>,
    /// By the network's name.
    networks: BTreeMap<&'a str, Holders<'a>>,
    /// How many gateways each of them has, as far as running containers show that.
    gateways: BTreeMap<&'a str, usize>,
}

/// A name that leads to different containers on two networks of one container.
pub struct Clash {
    pub name: String,
    pub text: String,
}

fn addresses_on(network: &str, holders: &[&Container]) -> Vec<IpAddr> {
    let endpoints = holders.iter().filter_map(|one| one.endpoint_on(network));
    endpoints
        .flat_map(addresses)
        .map(|own| own.addr())
        .collect()
}

/// Whether the name is that of a container on both networks. It wins on the mesh's network too.
fn is_own_name_on(network: &str, name: &str, holders: &[&Container]) -> bool {
    matches!(holders, [one] if one.name().eq_ignore_ascii_case(name) && one.endpoint_on(network).is_some())
}

impl<'a> LocalNames<'a> {
    pub fn new(
        containers: impl IntoIterator<Item = &'a Container>,
        mesh: BTreeMap<&'a str, &'a Inspect>,
    ) -> Self {
        let mut networks = BTreeMap::<_, Holders>::new();
        let mut counts = BTreeMap::new();
        for container in containers {
            for (network, endpoint) in &container.network_settings.networks {
                if mesh.contains_key(endpoint.network_id.as_str()) {
                    continue;
                }
                if addresses(endpoint).next().is_some() {
                    counts.insert(network.as_str(), gateways(endpoint).count());
                }
                let holders = networks.entry(network.as_str()).or_default();
                for name in container.names(endpoint) {
                    if name != id::short(&container.id) {
                        holders
                            .entry(name.to_lowercase())
                            .or_default()
                            .push(container);
                    }
                }
            }
        }
        Self {
            mesh,
            networks,
            gateways: counts,
        }
    }

    /// Lists a container's networks in Docker's order. One of the mesh counts as a bridge, which would have gateways.
    fn ranked<'c>(&self, container: &'c Container) -> Vec<(&'c String, &'c EndpointSettings)> {
        let mut all = Vec::from_iter(&container.network_settings.networks);
        all.sort_by_key(|(name, endpoint)| {
            let gateways = match self.mesh.get(endpoint.network_id.as_str()) {
                Some(network) if network.internal => 0,
                Some(network) => {
                    usize::from(network.enable_ipv4) + usize::from(network.enable_ipv6)
                }
                None => self.gateways.get(name.as_str()).copied().unwrap_or(1),
            };
            (Reverse(endpoint.gw_priority), Reverse(gateways), *name)
        });
        all
    }

    pub fn search_order(&self, container: &Container) -> SearchOrder {
        let ranked = self.ranked(container);
        let ids = ranked.iter().map(|(_, own)| own.network_id.as_str());
        let on_mesh = Vec::from_iter(ids.filter(|id| self.mesh.contains_key(id)));
        let mut order = SearchOrder::new();
        let mut earlier = Vec::new();
        for (name, endpoint) in ranked {
            match self.mesh.get(endpoint.network_id.as_str()) {
                Some(network) => {
                    let names = self.before(&on_mesh[order.len()..], earlier.drain(..));
                    order.push((network.id.clone(), names));
                }
                None => earlier.push(name),
            }
        }
        // Docker looks at the aliases of links before all names.
        let local = container.endpoints();
        let local = local.filter(|own| !self.mesh.contains_key(own.network_id.as_str()));
        for link in local.flat_map(|own| own.links.iter().flatten()) {
            if let (Some(alias), Some((_, names))) =
                (link.rsplit([':', '/']).next(), order.first_mut())
            {
                names.insert(alias.to_lowercase(), Vec::new());
            }
        }
        order
    }

    /// Collects the names on `networks`. `later` has Docker's ids of the mesh's networks that follow them.
    fn before<'n>(
        &self,
        later: &[&str],
        networks: impl Iterator<Item = &'n String>,
    ) -> BTreeMap<String, Vec<IpAddr>> {
        let mut names = BTreeMap::new();
        let all = networks.filter_map(|network| self.networks.get(network.as_str()));
        for (name, holders) in all.flatten() {
            let next_has_it = later
                .first()
                .is_some_and(|next| is_own_name_on(next, name, holders));
            if names.contains_key(name) || next_has_it {
                continue;
            }
            // Only on the mesh can a policy tell who connects.
            let has_policy = holders
                .iter()
                .any(|one| policy::has_policy(&one.config.labels));
            let is_reached_on = |network: &&&str| {
                let has_all = holders.iter().all(|one| one.endpoint_on(network).is_some());
                (has_policy && has_all) || is_own_name_on(network, name, holders)
            };
            let network = later.iter().find(is_reached_on);
            let addresses = network.map(|network| addresses_on(network, holders));
            names.insert(name.clone(), addresses.unwrap_or_default());
        }
        names
    }

    /// `on_mesh` has the names on each of the mesh's networks, by its id.
    pub fn clashes(
        &self,
        container: &Container,
        on_mesh: &BTreeMap<String, Vec<(String, IpAddr)>>,
    ) -> Vec<Clash> {
        let ranked = self.ranked(container);
        let mut clashes = Vec::<Clash>::new();
        for (mesh_rank, (mesh, endpoint)) in ranked.iter().enumerate() {
            let id = endpoint.network_id.as_str();
            let Some(network) = self.mesh.get(id) else {
                continue;
            };
            for (name, address) in on_mesh.get(&network.id).into_iter().flatten() {
                let local = ranked.iter().enumerate().find_map(|(rank, (local, _))| {
                    let holders = self.networks.get(local.as_str())?.get(name)?;
                    Some((rank, local, holders))
                });
                let Some((local_rank, local, holders)) = local else {
                    continue;
                };
                if is_own_name_on(id, name, holders)
                    || addresses_on(id, holders).contains(address)
                    || clashes.iter().any(|known| known.name == *name)
                {
                    continue;
                }
                let winner = if local_rank < mesh_rank { local } else { mesh };
                clashes.push(Clash {
                    name: name.clone(),
                    text: format!(
                        "the name {name} leads to different containers on the networks {local} and {mesh}, and {} gets those on {winner}. Rename one, or use {name}.{local} and {name}.{}", container.name(), network.name
                    ),
                });
            }
        }
        clashes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each network is `NAME=ADDRESS`, with aliases behind commas. Its id is its name.
    fn container(name: &str, networks: &[&str]) -> Container {
        let mut container = Container {
            name: name.into(),
            ..Container::default()
        };
        for text in networks {
            let mut words = text.split(['=', ',']);
            let network = words.next().unwrap();
            let endpoint = EndpointSettings {
                network_id: network.into(),
                ip_address: words.next().unwrap().into(),
                ip_prefix_len: 24,
                gateway: if network == "inner" { "" } else { "10.0.0.1" }.into(),
                dns_names: Some([name].into_iter().chain(words).map(Into::into).collect()),
                ..EndpointSettings::default()
            };
            let networks = &mut container.network_settings.networks;
            networks.insert(network.into(), endpoint);
        }
        container
    }

    fn with_names<T>(containers: &[&Container], read: impl Fn(LocalNames) -> T) -> T {
        let shop = Inspect {
            id: "shop-id".into(),
            enable_ipv4: true,
            ..Inspect::default()
        };
        read(LocalNames::new(
            containers.iter().copied(),
            [("shop", &shop), ("net", &shop)].into(),
        ))
    }

    /// Returns who answers the client for `db`: the mesh (`None`), Docker (no address), or these addresses.
    fn answer(client: &Container, db: &Container) -> Option<Vec<IpAddr>> {
        let order = with_names(&[client, db], |names| names.search_order(client));
        order[0].1.get("db").cloned()
    }

    #[test]
    fn the_priority_then_gateways_then_the_name_of_a_network_decide() {
        for (local, priority, is_first) in [
            ("blog", 0, true),
            ("wiki", 0, false),
            ("wiki", 1, true),
            ("blog", -1, false),
            ("inner", 0, false),
        ] {
            let db = container("own-db", &[&format!("{local}=10.0.0.2,DB")]);
            let mut app = container("app", &[&format!("{local}=10.0.0.3"), "shop=10.1.0.3"]);
            let networks = &mut app.network_settings.networks;
            networks.get_mut(local).unwrap().gw_priority = priority;
            assert_eq!(
                answer(&app, &db),
                is_first.then(Vec::new),
                "{local} {priority}"
            );
        }
    }

    #[test]
    fn a_neighbour_with_a_policy_is_reached_on_the_mesh() {
        let app = container("app", &["blog=10.0.0.3", "shop=10.1.0.3"]);
        let mut db = container("own-db", &["blog=10.0.0.2,db", "shop=10.1.0.2,db"]);
        assert_eq!(answer(&app, &db), Some(Vec::new()));
        db.config
            .labels
            .insert(policy::FROM.into(), "service app".into());
        assert_eq!(answer(&app, &db), Some(vec![[10, 1, 0, 2].into()]));
    }

    #[test]
    fn a_neighbour_is_also_reached_on_a_later_network_of_the_mesh() {
        let app = container("app", &["blog=10.0.0.3", "net=10.2.0.3", "shop=10.1.0.3"]);
        let mut db = container("db", &["blog=10.0.0.2", "shop=10.1.0.2"]);
        let on_shop = Some(vec![[10, 1, 0, 2].into()]);
        assert_eq!(answer(&app, &db), on_shop);
        db = container("own-db", &["blog=10.0.0.2,db", "shop=10.1.0.2,db"]);
        db.config
            .labels
            .insert(policy::FROM.into(), "service app".into());
        assert_eq!(answer(&app, &db), on_shop);
    }

    #[test]
    fn only_other_containers_of_the_same_name_clash() {
        let app = container("app", &["blog=10.0.0.3", "shop=10.1.0.3"]);
        let db = container("own-db", &["blog=10.0.0.2,db", "shop=10.1.0.2,db"]);
        let clashes = |address: [u8; 4]| {
            let on_mesh = [("shop-id".into(), vec![("db".into(), address.into())])].into();
            with_names(&[&app, &db], |names| names.clashes(&app, &on_mesh))
        };
        assert!(clashes([10, 1, 0, 2]).is_empty());
        assert!(
            clashes([10, 1, 0, 9])[0]
                .text
                .contains("app gets those on blog")
        );
    }
}
