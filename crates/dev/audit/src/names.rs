//! Names lead to the running containers and healthy tasks that have them, and to no others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use crate::claims::Network;
use crate::kernel::Namespace;
use crate::policy::stack_of;
use crate::site::{Sandbox, Site};

/// More answers than these would overflow a socket's buffer.
const NAMES: usize = 48;
/// So many addresses of either family fit into one datagram.
const ADDRESSES: usize = 12;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// An unknown name goes to a server that no lab reaches, so silence is its right answer.
const SILENCE: Duration = Duration::from_millis(30);

pub type Zone = BTreeMap<String, BTreeSet<IpAddr>>;

pub fn check(site: &Site, faults: &mut Vec<String>) -> Result<()> {
    let strays = BTreeSet::from_iter(site.strays.iter().flat_map(Namespace::addresses));
    for client in site.probed().filter(|client| client.node.is_pontoon()) {
        let mut endpoints = client.endpoints();
        endpoints.retain(|(_, network)| network.has_names());
        if endpoints.is_empty()
            || endpoints
                .iter()
                .any(|(endpoint, _)| !endpoint.links.is_empty())
        {
            continue;
        }
        endpoints.sort_by_key(|(_, network)| network.scope == "local");
        let mut expected = Zone::new();
        let containers = site
            .containers()
            .filter(|container| container.task_id().is_none());
        let services = site
            .services
            .iter()
            .map(|service| format!("tasks.{}", service.spec.name));
        let known = containers
            .map(|container| container.name().to_owned())
            .chain(services);
        for name in known.chain(site.scope.names.clone()) {
            expected.insert(name.to_lowercase(), BTreeSet::new());
        }
        // The first network that has a name answers for it.
        for (_, network) in endpoints.iter().rev() {
            expected.extend(zone(site, client, network, |_| true));
        }
        // The names of the client's own stack or project come before those.
        let project = stack_of(&client.container.config.labels);
        let is_member = |other: Sandbox| stack_of(&other.container.config.labels) == project;
        if project.is_some() {
            for (_, network) in endpoints.iter().rev() {
                expected.extend(zone(site, client, network, is_member));
            }
        }
        expected.retain(|name, addresses| {
            addresses.len() <= ADDRESSES && Name::from_ascii(name).is_ok()
        });
        let mut expected = Vec::from_iter(expected);
        // The resolver answers in order, so a stale name arrives before those that are awaited.
        expected.sort_by_key(|(_, addresses)| !addresses.is_empty());
        for part in expected.chunks(NAMES).take(4) {
            let mut answers = look_up(client, part)?;
            for (name, addresses) in part {
                let mut found = answers.remove(name).unwrap_or_default();
                found.retain(|address| addresses.contains(address) || !strays.contains(address));
                if found != *addresses {
                    faults.push(format!(
                        "{client} finds {name} at {found:?} instead of {addresses:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Derives the names of a network from the chosen containers that run on it.
fn zone(
    site: &Site,
    client: Sandbox,
    network: &Network,
    is_chosen: impl Fn(Sandbox) -> bool,
) -> Zone {
    let mut zone = Zone::new();
    let mut add = |name: &str, addresses: &[IpAddr]| {
        zone.entry(name.to_lowercase())
            .or_default()
            .extend(addresses)
    };
    for sandbox in site
        .sandboxes()
        .filter(|sandbox| sandbox.container.is_announced() && is_chosen(*sandbox))
    {
        let container = sandbox.container;
        let Some(endpoint) = sandbox.endpoint_beside(&client, network) else {
            continue;
        };
        let own = Vec::from_iter(
            endpoint
                .addresses()
                .filter(|own| sandbox.node.announces(*own)),
        );
        add(container.name(), &own);
        for name in &endpoint.dns_names {
            add(name, &own);
        }
        let Some(service) = site.service_of(container) else {
            continue;
        };
        let shared = Vec::from_iter(service.addresses_on(&network.id));
        let tasks = site
            .tasks
            .iter()
            .filter(|task| Some(&task.id) == container.task_id());
        let attachments = tasks
            .flat_map(|task| &task.spec.networks)
            .filter(|a| a.target == network.id);
        for name in attachments
            .flat_map(|a| &a.aliases)
            .chain([&service.spec.name])
        {
            add(name, if shared.is_empty() { &own } else { &shared });
            add(&format!("tasks.{name}"), &own);
        }
    }
    zone
}

/// Asks a container's resolver for all names at once. It waits only for those that should have addresses.
pub fn look_up(client: Sandbox, names: &[(String, BTreeSet<IpAddr>)]) -> Result<Zone> {
    let socket = lab::in_netns(&client.namespace.path, || UdpSocket::bind("127.0.0.1:0"))?;
    let mut asked = BTreeMap::new();
    for (name, addresses) in names {
        for kind in [RecordType::A, RecordType::AAAA] {
            let mut query = Message::query();
            query.metadata.id = u16::try_from(asked.len())?;
            query.add_query(Query::query(Name::from_ascii(name)?, kind));
            socket.send_to(&query.to_vec()?, "127.0.0.11:53")?;
            asked.insert(query.metadata.id, (name, !addresses.is_empty()));
        }
    }
    let mut found = Zone::new();
    let mut buffer = [0; 4096];
    while !asked.is_empty() {
        let is_due = asked.values().any(|(_, is_due)| *is_due);
        socket.set_read_timeout(Some(if is_due { ANSWER_TIMEOUT } else { SILENCE }))?;
        let Ok(length) = socket.recv(&mut buffer) else {
            break;
        };
        let answer = Message::from_vec(&buffer[..length])?;
        if let Some((name, _)) = asked.remove(&answer.metadata.id) {
            let addresses = answer
                .answers
                .iter()
                .filter_map(|record| record.data.ip_addr());
            found.entry(name.clone()).or_default().extend(addresses);
        }
    }
    Ok(found)
}
