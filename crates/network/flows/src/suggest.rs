//! The rules that allow what was seen, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::traffic::{FlowKey, Party, Traffic, Verdict};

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
    /// Values of `pontoon.allow.from` and `pontoon.allow.to`.
    pub from: String,
    pub to: String,
}

/// Ports by peer, as rules name them. A port is its number, for sorting, and its text.
type Seen = BTreeMap<String, BTreeSet<(u16, String)>>;

/// Returns a suggestion for each service and container that runs, sorted by stack. What a policy has dropped is not allowed.
pub fn suggest(traffic: &Traffic) -> Vec<Suggestion> {
    let mut seen = BTreeMap::<&str, [Seen; 2]>::new();
    for key in traffic.flows.iter().map(|flow| &flow.key) {
        let Some(port) = port(key).filter(|_| key.verdict <= Verdict::Audited) else {
            continue;
        };
        let client = if key.from.is_outside {
            "outside".into()
        } else {
            who(&key.from, &key.to.stack)
        };
        seen.entry(key.to.name()).or_default()[0]
            .entry(client)
            .or_default()
            .insert(port.clone());
        seen.entry(key.from.name()).or_default()[1]
            .entry(who(&key.to, &key.from.stack))
            .or_default()
            .insert(port);
    }
    let running: BTreeMap<_, _> = traffic
        .endpoints
        .iter()
        .map(|own| ((&own.party.stack, own.party.name()), own))
        .collect();
    let suggestions = running.into_iter().map(|((stack, name), endpoint)| {
        let [from, to] = seen.get(name).cloned().unwrap_or_default().map(rules);
        let kind = match (endpoint.is_task, endpoint.party.service.is_empty()) {
            (true, _) => Kind::SwarmService,
            (false, false) => Kind::ComposeService,
            (false, true) => Kind::Container,
        };
        Suggestion {
            kind,
            stack: stack.clone(),
            name: in_stack(name, stack).into(),
            from,
            to,
        }
    });
    suggestions.collect()
}

/// An empty text stands for a protocol that rules cannot name. `None` if the flow has no connections.
fn port(key: &FlowKey) -> Option<(u16, String)> {
    let text = match (&*key.protocol, key.port) {
        ("" | "tcp" | "udp" | "sctp", 0) => return None,
        ("tcp", port) => port.to_string(),
        ("udp" | "sctp", port) => format!("{port}/{}", key.protocol),
        ("icmp", _) => "icmp".into(),
        _ => String::new(),
    };
    Some((key.port, text))
}

fn in_stack<'a>(service: &'a str, stack: &str) -> &'a str {
    let short = service
        .strip_prefix(stack)
        .and_then(|rest| rest.strip_prefix('_'));
    short.filter(|_| !stack.is_empty()).unwrap_or(service)
}

/// Names a peer in a rule of this stack.
fn who(peer: &Party, stack: &str) -> String {
    match (&*peer.service, &*peer.container) {
        ("", "") => peer.address.clone(),
        ("", container) => format!("container {container}"),
        (service, _) => format!("service {}", in_stack(service, stack)),
    }
}

/// Peers with the same ports share a rule.
fn rules(seen: Seen) -> String {
    let mut by_ports = BTreeMap::<Vec<(u16, String)>, Vec<String>>::new();
    for (who, ports) in seen {
        let needs_all = ports.iter().any(|(_, text)| text.is_empty());
        by_ports
            .entry(ports.into_iter().filter(|_| !needs_all).collect())
            .or_default()
            .push(who);
    }
    let rules = by_ports.into_iter().map(|(ports, who)| {
        let ports: Vec<String> = ports.into_iter().map(|(_, text)| text).collect();
        let on = if ports.is_empty() { "" } else { " on " };
        format!("{}{on}{}", who.join(", "), ports.join(", "))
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
    use engine_types::traffic::Endpoint;

    use super::*;
    use crate::testing::{flow, party};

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
                with("web", "x.example", 0, crate::LOOKUP, Verdict::Failed),
                with("web", "192.0.2.9", 53, "udp", Verdict::Allowed),
            ],
            ..Traffic::default()
        };
        let lines = suggest(&traffic)
            .into_iter()
            .map(|s| format!("{} < {} > {}", s.name, s.from, s.to));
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
