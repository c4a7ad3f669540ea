//! The rules that allow what was seen, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::traffic::{Flow, FlowKey, Party, Side, Traffic, Unrecorded, Verdict};
use peers::Identity;
use policy::Rules;

use crate::notes::{Note, Notes};
use crate::recorder::{LOOKUP, TABLE_FULL};
use crate::totals::is_refused;

const DNS_PORT: u16 = 53;
const FIRST_EPHEMERAL_PORT: u16 = 32768;

/// Where a policy's labels go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    SwarmService,
    ComposeService,
    Container,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    pub kind: Kind,
    /// Empty for none.
    pub stack: String,
    /// As in the stack's file.
    pub name: String,
    /// The labels `pontoon.allow.from` and `pontoon.allow.to`.
    pub from: Label,
    pub to: Label,
    /// Docker's daemon runs it, so `to` cannot be enforced.
    pub is_beside_docker: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub rules: String,
    /// Warnings about flows that were left out, or that may not repeat.
    pub notes: Vec<String>,
}

/// A port's number, for sorting, and its text. An empty text stands for a protocol that rules cannot
/// name.
type Port = (u16, String);
/// Ports by peer, as rules name them.
type Seen = BTreeMap<String, BTreeSet<Port>>;

/// A flow from the view of one of its sides.
struct Contact<'a> {
    peer: &'a Party,
    port: Port,
    failure: Option<Note>,
    /// The server has never answered, and has refused at least once.
    was_closed: bool,
}

/// Returns a suggestion for each service and container that runs, sorted by stack.
pub fn suggest(traffic: &Traffic) -> Vec<Suggestion> {
    let contacts = contacts(traffic);
    let mut running = BTreeMap::new();
    let mut containers = BTreeSet::new();
    let mut assumed = BTreeMap::<_, Assumed>::new();
    for endpoint in &traffic.endpoints {
        let own = &endpoint.party;
        containers.insert(&*own.container);
        if policy::host_of(&own.container).is_some() {
            continue;
        }
        if let Some(unrecorded) = &endpoint.unrecorded {
            let all = assumed.entry((workload(own), Side::Server)).or_default();
            all.is_enforced |= endpoint.policy == "enforce";
            assume(unrecorded, &mut all.ways);
        }
        // A container of no service is not in the stack's file, even if it has the stack's label.
        let (stack, kind) = match (endpoint.is_task, own.service.is_empty()) {
            (true, _) => (&*own.stack, Kind::SwarmService),
            (false, false) => (&*own.stack, Kind::ComposeService),
            (false, true) => ("", Kind::Container),
        };
        running.insert((stack, workload(own)), (own, kind));
    }
    let suggestions = running.into_iter().map(|((stack, id), (own, kind))| {
        let [from, to] = [Side::Server, Side::Client].map(|side| {
            let contacts = contacts.get(&(id, side)).map(Vec::as_slice);
            let assumed = assumed.get(&(id, side)).cloned().unwrap_or_default();
            label(
                contacts.unwrap_or_default(),
                assumed,
                side,
                &own.stack,
                &containers,
            )
        });
        Suggestion {
            kind,
            stack: stack.into(),
            name: in_stack(own.name(), stack).into(),
            from,
            to,
            is_beside_docker: assumed.contains_key(&(id, Side::Server)),
        }
    });
    suggestions.collect()
}

/// The ways into a service or container that are not recorded.
#[derive(Clone, Default)]
struct Assumed {
    ways: Seen,
    /// Its present policy may have closed some of them, and they must stay closed.
    is_enforced: bool,
}

/// Takes all ways that are not recorded to be in use.
fn assume(unrecorded: &Unrecorded, seen: &mut Seen) {
    for port in &unrecorded.ports {
        let number = port.split('/').next().and_then(|text| text.parse().ok());
        let text = port.trim_end_matches("/tcp").to_owned();
        seen.entry("outside".into())
            .or_default()
            .insert((number.unwrap_or_default(), text));
    }
    for subnet in &unrecorded.subnets {
        seen.entry(subnet.clone())
            .or_default()
            .insert(Port::default());
    }
}

/// A name, and whether it is a container's: a service and a container can have the same name.
type Workload<'a> = (&'a str, bool);

fn workload(party: &Party) -> Workload<'_> {
    (party.name(), party.service.is_empty())
}

/// Returns the side whose policy filter has counted a flow.
pub fn observer(key: &FlowKey) -> &Party {
    match key.seen_by {
        Side::Client => &key.from,
        Side::Server => &key.to,
    }
}

/// Returns the contacts of each service and container, as a client and as a server.
fn contacts(traffic: &Traffic) -> BTreeMap<(Workload<'_>, Side), Vec<Contact<'_>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for flow in &traffic.flows {
        let key = &flow.key;
        let Some(port) = port(key) else {
            continue;
        };
        let failure = failure(flow);
        // If the client's policy has objected, only the server's own record tells what it let in.
        let binds_server = key.seen_by == Side::Server || key.verdict == Verdict::Allowed;
        for (side, own, peer) in [
            (Side::Client, &key.from, &key.to),
            (Side::Server, &key.to, &key.from),
        ] {
            if own.is_workload() && (side == Side::Client || binds_server) {
                let port = port.clone();
                all.entry((workload(own), side)).or_default().push(Contact {
                    peer,
                    port,
                    failure,
                    was_closed: flow.totals.answered == 0 && flow.totals.refused > 0,
                });
            }
        }
    }
    all
}

/// Returns `None` if the flow stands for nothing that the application needs a rule for.
fn port(key: &FlowKey) -> Option<Port> {
    if key.is_probe || key.reason == TABLE_FULL {
        return None;
    }
    let text = match (&*key.protocol, key.port) {
        (LOOKUP, _) if key.verdict != Verdict::Failed => String::new(),
        ("" | LOOKUP, _) | ("tcp" | "udp" | "sctp", 0) => return None,
        ("tcp", port) => port.to_string(),
        ("udp" | "sctp", port) => format!("{port}/{}", key.protocol),
        ("icmp", _) => "icmp".into(),
        _ => String::new(),
    };
    Some((key.port, text))
}

/// Returns why none of a flow's connections has worked, if that is known.
fn failure(Flow { key, totals }: &Flow) -> Option<Note> {
    if key.protocol == LOOKUP {
        return Some(Note::OnlyLookedUp);
    }
    // Audit mode lets strays pass.
    if key.verdict > Verdict::Audited && (key.verdict != Verdict::Stray || totals.answered == 0) {
        return Some(Note::Dropped);
    }
    if totals.answered > 0 {
        return None;
    }
    if is_refused(key, totals) {
        if key.protocol == "udp" {
            return Some(Note::RefusedDatagrams);
        }
        return Some(Note::Refused);
    }
    // If a task's packets to its own service are routed back to it, the answers take its loopback.
    if !key.from.service.is_empty() && key.from.service == key.to.service {
        return None;
    }
    // Datagrams need no answer. A connection that is older than its record adds only bytes to it.
    let is_silent = key.protocol == "tcp" && totals.connections > 0 && totals.received_bytes == 0;
    is_silent.then_some(Note::Unanswered)
}

/// Returns the rules for one side of a service or container of this stack.
fn label(
    contacts: &[Contact<'_>],
    assumed: Assumed,
    side: Side,
    stack: &str,
    containers: &BTreeSet<&str>,
) -> Label {
    let who = |peer: &Party| {
        if side == Side::Server && peer.is_outside {
            return "outside".to_owned();
        }
        who(peer, stack)
    };
    let worked = || contacts.iter().filter(|contact| contact.failure.is_none());
    let named: BTreeSet<_> = worked()
        .filter(|contact| contact.port.0 != DNS_PORT && has_domain(contact.peer))
        .map(|contact| (&contact.peer.address, &contact.port))
        .collect();
    let mut notes = Notes::default();
    let mut seen = Seen::new();
    for (who, ports) in assumed.ways {
        if assumed.is_enforced {
            notes.add(Note::UnrecordedUnderPolicy, who);
        } else {
            notes.add(Note::Unrecorded, who.clone());
            seen.insert(who, ports);
        }
    }
    for Contact {
        peer,
        port,
        was_closed,
        ..
    } in worked()
    {
        // Under rules about names, the resolver needs no rule to reach the servers of `--dns`.
        if peer.is_outside && port.0 == DNS_PORT && !named.is_empty() {
            notes.add(Note::NameServer, rule(&who(peer), &port.1));
            continue;
        }
        if peer.is_outside && side == Side::Client && !has_domain(peer) {
            // The lookup for this connection was missed, but that for another one was seen.
            if named.contains(&(&peer.address, port)) {
                continue;
            }
            let note = if named.is_empty() {
                Note::OutsideAddress
            } else {
                Note::AddressBesideNames
            };
            notes.add(note, who(peer));
        } else if !peer.is_outside && !is_plain(&peer.service) {
            if peer.container.is_empty() {
                notes.add(Note::UnknownContainer, who(peer));
            } else if !containers.contains(&*peer.container) {
                notes.add(Note::EndedContainer, who(peer));
            }
        }
        if port.0 >= FIRST_EPHEMERAL_PORT {
            notes.add(Note::EphemeralPort, port.1.clone());
        }
        if *was_closed {
            notes.add(Note::PartlyRefused, rule(&who(peer), &port.1));
        }
        seen.entry(who(peer)).or_default().insert(port.clone());
    }
    for Contact {
        peer,
        port,
        failure,
        ..
    } in contacts
    {
        let who = who(peer);
        // Only rules about names limit lookups, and a name's rule allows them whatever its ports.
        if *failure == Some(Note::OnlyLookedUp) && (named.is_empty() || seen.contains_key(&who)) {
            continue;
        }
        if let Some(failure) = failure
            && !seen.get(&who).is_some_and(|ports| ports.contains(port))
        {
            notes.add(*failure, rule(&who, &port.1));
        }
    }
    Label {
        rules: rules(seen),
        notes: notes.lines(),
    }
}

/// Whether a rule can name the peer by its DNS name. Containers choose what they look up, so the
/// name must not read as anything else, such as `any`, a wildcard or an address.
fn has_domain(peer: &Party) -> bool {
    let top = peer.domain.rsplit_once('.').map_or("", |(_, top)| top);
    top.starts_with(|c: char| c.is_ascii_alphabetic())
        && is_plain(&peer.domain)
        && Rules::default().add(&peer.domain, "", "").is_ok()
}

/// Whether a rule and a stack file read this text as one name. Compose's services are named by
/// labels, which can hold anything.
fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn in_stack<'a>(service: &'a str, stack: &str) -> &'a str {
    let short = service
        .strip_prefix(stack)
        .and_then(|rest| rest.strip_prefix('_'));
    short.filter(|_| !stack.is_empty()).unwrap_or(service)
}

/// Names a peer in a rule of this stack.
fn who(peer: &Party, stack: &str) -> String {
    if is_plain(&peer.service) {
        let short = in_stack(&peer.service, stack);
        // A short name with an underscore could also be the full name of another stack's service.
        if peer.stack == stack && !short.is_empty() && !short.contains('_') {
            return format!("service {short}");
        }
        let identity = Identity {
            service: peer.service.clone(),
            stack: peer.stack.clone(),
            ..Identity::default()
        };
        policy::name_service(&identity, stack)
    } else if is_plain(policy::host_of(&peer.container).unwrap_or(&peer.container)) {
        policy::name_container(&peer.container)
    } else if has_domain(peer) {
        peer.domain.clone()
    } else {
        peer.address.clone()
    }
}

fn rule(who: &str, ports: &str) -> String {
    let on = if ports.is_empty() { "" } else { " on " };
    format!("{who}{on}{ports}")
}

/// Peers with the same ports share a rule.
fn rules(seen: Seen) -> String {
    let mut by_ports = BTreeMap::<Vec<Port>, Vec<String>>::new();
    for (who, ports) in seen {
        let needs_all = ports.iter().any(|(_, text)| text.is_empty());
        by_ports
            .entry(ports.into_iter().filter(|_| !needs_all).collect())
            .or_default()
            .push(who);
    }
    let rules = by_ports.into_iter().map(|(ports, who)| {
        let ports: Vec<String> = ports.into_iter().map(|(_, text)| text).collect();
        rule(&who.join(", "), &ports.join(", "))
    });
    let rules: Vec<String> = rules.collect();
    if rules.is_empty() {
        "none".into()
    } else {
        rules.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use engine_types::traffic::{Endpoint, Totals};

    use super::*;
    use crate::testing::{flow, party, to_domain};

    /// Returns the rules of `pontoon.allow.to` for `app`, followed by their notes.
    fn outgoing(flows: &[Flow]) -> Vec<String> {
        let traffic = Traffic {
            endpoints: vec![Endpoint {
                party: party("app"),
                ..Endpoint::default()
            }],
            flows: flows.into(),
            ..Traffic::default()
        };
        let label = suggest(&traffic).remove(0).to;
        [vec![label.rules], label.notes].concat()
    }

    #[test]
    fn services_get_names_that_mean_no_other_service() {
        for (stack, service, expected) in [
            ("shop", "shop_app", "service app"),
            ("shop", "shop_blog_app", "service shop_blog_app"),
            ("blog", "blog_app", "service blog_app"),
            ("", "app", "service /app"),
            ("shop", "shop_", "service shop_"),
            ("shop", "shop_x, any", "container c1"),
            ("blog", "blog_${X}", "container c1"),
        ] {
            let peer = Party {
                service: service.into(),
                stack: stack.into(),
                container: "c1".into(),
                ..Party::default()
            };
            assert_eq!(who(&peer, "shop"), expected);
        }
    }

    #[test]
    fn only_connections_that_have_worked_become_rules() {
        let mut flows = [1, 2, 3, 4, 5, 5, 6, 7].map(|port| flow("app", "db", port, 0));
        flows[0].key.is_probe = true;
        flows[1].key.reason = TABLE_FULL.into();
        for flow in &mut flows[2..] {
            flow.totals.answered = 0;
            flow.totals.received_bytes = 0;
        }
        flows[3].totals.refused = 1;
        flows[4].totals.refused = 1;
        flows[5].totals.answered = 1;
        flows[6].key.protocol = "udp".into();
        flows[7].totals.connections = 0;
        assert_eq!(
            outgoing(&flows),
            [
                "service db on 5, 6/udp, 7",
                "left out, because the port was closed: service db on 4",
                "left out, because nobody answered: service db on 3",
            ]
        );
        flows[2].key.to = flows[2].key.from.clone();
        assert_eq!(outgoing(&flows[2..3]), ["service app on 3"]);
    }

    #[test]
    fn outside_peers_are_named_unless_the_name_would_allow_more() {
        let flows = [
            to_domain("app", "api.example.com", "192.0.2.1"),
            to_domain("app", "api.example.com", "192.0.2.2"),
            to_domain("app", "", "192.0.2.2"),
            flow("app", "192.0.2.53", 53, 0),
            to_domain("app", "a.b", "192.0.2.3"),
            to_domain("app", "any", "192.0.2.3"),
            to_domain("app", "*.example.com", "192.0.2.3"),
            to_domain("app", "any;a.example", "192.0.2.3"),
            to_domain("app", "192.0.2.4", "192.0.2.3"),
        ];
        let lines = outgoing(&flows);
        assert_eq!(lines[0], "192.0.2.3, api.example.com on 443");
        assert!(lines[1].ends_with(": 192.0.2.53 on 53"));
        assert!(lines[2].contains("refuse lookups") && lines[2].ends_with(": 192.0.2.3"));
    }

    #[test]
    fn one_refusal_does_not_remove_a_one_way_udp_flow() {
        let cases = [(1, 5, 1, 0), (2, 1, 1, 60), (3, 1, 1, 1), (4, 5, 5, 60)];
        let flows = cases.map(|(port, connections, refused, last_seen)| {
            let mut flow = flow("app", "db", port, 0);
            flow.key.protocol = "udp".into();
            flow.totals = Totals {
                connections,
                refused,
                last_seen,
                ..Totals::default()
            };
            flow
        });
        let lines = outgoing(&flows);
        assert_eq!(lines[0], "service db on 1/udp, 2/udp");
        assert!(lines[1].ends_with("since: service db on 3/udp; service db on 4/udp"));
        assert!(lines[2].ends_with("once: service db on 1/udp; service db on 2/udp"));
    }

    #[test]
    fn audited_lookup_without_a_connection_gets_a_note() {
        let lookup = |name, verdict| {
            let mut flow = flow("app", name, 0, 0);
            flow.key.protocol = LOOKUP.into();
            flow.key.verdict = verdict;
            flow
        };
        let flows = [
            to_domain("app", "api.example.com", "192.0.2.1"),
            lookup("api.example.com", Verdict::Audited),
            lookup("mx.example.com", Verdict::Audited),
            lookup("typo.example.com", Verdict::Failed),
        ];
        let lines = outgoing(&flows);
        assert_eq!(lines[0], "api.example.com on 443");
        assert!(lines[1].ends_with("has worked: mx.example.com"));
        assert_eq!(outgoing(&flows[1..]), ["none"]);
    }

    #[test]
    fn rules_that_may_not_repeat_get_a_note() {
        let mut flows = ["10.0.0.7", "job", "192.0.2.1"].map(|to| flow("app", to, 41234, 0));
        flows[0].key.to.is_outside = false;
        flows[1].key.to.service.clear();
        let lines = outgoing(&flows);
        let subjects = lines[1..]
            .iter()
            .map(|line| line.split_once(": ").unwrap().1);
        assert_eq!(
            Vec::from_iter(subjects),
            ["10.0.0.7", "container shop_job.1", "41234", "192.0.2.1"]
        );
    }

    #[test]
    fn rules_allow_what_has_passed() {
        let with = |from, to, port, protocol: &str, verdict| {
            let mut flow = flow(from, to, port, 0);
            (flow.key.protocol, flow.key.verdict) = (protocol.into(), verdict);
            flow
        };
        let traffic = Traffic {
            endpoints: ["web", "app", "db", "db"]
                .map(|name| Endpoint {
                    party: party(name),
                    is_task: true,
                    ..Endpoint::default()
                })
                .into(),
            flows: vec![
                flow("192.0.2.1", "web", 443, 0),
                flow("192.0.2.2", "web", 80, 0),
                flow("app", "db", 5432, 0),
                flow("app", "192.0.2.9", 25, 0),
                with("cron", "db", 5432, "tcp", Verdict::Audited),
                with("web", "db", 5432, "tcp", Verdict::Dropped),
                with("db", "db", 0, "112", Verdict::Allowed),
                with("web", "db", 0, "", Verdict::Audited),
                with("web", "x.example", 0, LOOKUP, Verdict::Failed),
                with("web", "192.0.2.9", 53, "udp", Verdict::Allowed),
            ],
            ..Traffic::default()
        };
        let lines = suggest(&traffic)
            .into_iter()
            .map(|s| format!("{} < {} > {}", s.name, s.from.rules, s.to.rules));
        assert_eq!(
            Vec::from_iter(lines),
            [
                "app < none > 192.0.2.9 on 25; service db on 5432",
                "db < service db; service app, service cron on 5432 > service db",
                "web < outside on 80, 443 > 192.0.2.9 on 53/udp",
            ]
        );
    }
}
