//! `pontoon swarm anywhere`: takes the swarm from phase to phase, and waits for its nodes.
//!
//! Each step replaces only the switch that the step before has stored. So the command can be
//! repeated after an interruption, and of two that contradict each other, one fails.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use engine_types::{Error, Result};
use raft_store::State;
use serde::{Deserialize, Serialize};
use swarm::anywhere::{Directory, Member, Phase, Report, Switch, check_members, encryption};
use swarm_wire::pb;
use tokio::time::sleep;
use tracing::info;

use super::lookup::Named as _;
use crate::anywhere::Paths;
use crate::errors;
use crate::node::Cluster;

/// How long the nodes have for one phase. A dead node counts as down well within it.
const PHASE_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The tunnel gives up a silent path after 10 s. Until then it may report one to a former port.
const PATH_TIMEOUT: Duration = Duration::from_secs(11);
const PAUSE: Duration = Duration::from_millis(250);
/// How often to write the switch while others change the cluster object.
const ATTEMPTS: usize = 5;
/// How many nodes a message names.
const MAX_NAMED: usize = 10;
const GOSSIP_PORT: u16 = 7946;
const ESP_PORT: u16 = 4500;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SetAnywhere {
    pub on: bool,
    /// Without a port, the stored one stays.
    pub port: Option<u16>,
    pub tcp_port: Option<u16>,
    /// Goes on although nodes are not ready, or will be cut off.
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Switched {
    #[serde(flatten)]
    pub switch: Switch,
    pub warnings: Vec<String>,
}

impl Cluster {
    /// Returns the switch as this node knows it. That needs no leader.
    pub async fn anywhere(&self) -> Result<Switch> {
        match self.node.member() {
            Some(member) => Ok(member.agent.directory().borrow().switch),
            None => Ok(Switch::of(&self.view().await?)),
        }
    }

    /// Returns when all nodes that are up have followed.
    pub async fn set_anywhere(&self, request: SetAnywhere) -> Result<Switched> {
        let state = self.view().await?;
        let start = Switch::of(&state);
        let goal = Switch {
            phase: if request.on { Phase::On } else { Phase::Off },
            port: request.port.unwrap_or(start.port),
            tcp_port: request.tcp_port.unwrap_or(start.tcp_port),
        };
        let mut warnings = Vec::new();
        if request.on {
            self.check_ports(&state, goal)?;
            // The leader checks too, unless it is one of these nodes.
            check_members(&state).map_err(Error::conflict)?;
        } else if encryption::is_on(&state)
            && let Some(public) = encryption::public_address(&state)
        {
            return Err(Error::conflict(format!(
                "overlay traffic would cross the public address {public} unencrypted. {}",
                encryption::OPT_OUT
            )));
        } else if start.is_off() {
            // Only a node that is in the tunnel reports a problem.
            if let Some(node) = state
                .nodes
                .values()
                .find(|node| Report::problem_of(node).is_some())
            {
                return Err(Error::conflict(format!(
                    "node {} has stayed in the tunnel: switch on and then off, or let it leave and join again",
                    node.name().escape_debug()
                )));
            }
            return Ok(Switched {
                switch: start,
                warnings,
            });
        } else if start.phase == Phase::On
            && let Some(problem) = cut_off(&Directory::of(&state))
        {
            if !request.force {
                return Err(Error::conflict(format!(
                    "{problem}. Remove them, or use --force"
                )));
            }
            warnings.push(problem);
        }

        let trial = trial(start, goal);
        self.replace_switch(start, trial, goal).await?;
        let mut problem = self.wait_for_nodes(trial, goal).await?;
        let has_moved = !start.is_off() && start != trial.in_phase(start.phase);
        if has_moved && problem.is_none() {
            sleep(PATH_TIMEOUT).await;
            problem = self.wait_for_nodes(trial, goal).await?;
        }
        if let Some(problem) = &problem
            && !request.force
        {
            self.replace_switch(trial, start, start).await?;
            return Err(Error::conflict(format!(
                "{problem}. The switch stays as it was ({}): fix this, or use --force",
                start.phase
            )));
        }
        if trial != goal {
            warnings.extend(problem);
            self.replace_switch(trial, goal, goal).await?;
            problem = self.wait_for_nodes(goal, goal).await?;
        }
        if let Some(problem) = &problem
            && !request.force
        {
            return Err(Error::unavailable(format!(
                "the switch is {}, but {problem}",
                goal.phase
            )));
        }
        warnings.extend(problem);
        warnings.dedup();
        warnings.extend(down_warning(&self.manager()?.view()));
        Ok(Switched {
            switch: goal,
            warnings,
        })
    }

    fn check_ports(&self, state: &State, goal: Switch) -> Result<()> {
        let group = self.manager()?.store().status().borrow().clone();
        let managers = group.members.values();
        let mut managers = managers.filter_map(|member| member.addr.parse::<SocketAddr>().ok());
        let is_vxlan = state
            .clusters
            .values()
            .any(|cluster| cluster.vxlanudp_port == u32::from(goal.port));
        if goal.port == 0 || goal.tcp_port == 0 {
            return Err(Error::invalid("invalid port 0: want 1 to 65535"));
        }
        let present = Switch::of(state).reserved_ports();
        let is_new = |port| goal.reserved_ports().contains(&port) && !present.contains(&port);
        for service in state.services.values() {
            let mut ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            if let Some(port) = ports.find(|port| is_new((port.protocol, port.published_port))) {
                return Err(Error::conflict(format!(
                    "service {} publishes port {}: choose another one",
                    service.name(),
                    port.published_port
                )));
            }
        }
        let taken = if is_vxlan || [GOSSIP_PORT, ESP_PORT].contains(&goal.port) {
            format!("{}/udp", goal.port)
        } else if goal.tcp_port == GOSSIP_PORT || managers.any(|addr| addr.port() == goal.tcp_port)
        {
            format!("{}/tcp", goal.tcp_port)
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "the swarm uses port {taken} already: choose another one"
        )))
    }

    /// Stores `to` in place of `from`, unless another command has got there, or to the `goal`.
    async fn replace_switch(&self, from: Switch, to: Switch, goal: Switch) -> Result<()> {
        let mut attempt = 1;
        loop {
            let state = self.view().await?;
            let stored = Switch::of(&state);
            if stored == to || stored == goal {
                return Ok(());
            }
            if stored != from {
                return Err(overtaken(stored));
            }
            let cluster = state.clusters.values().next();
            let cluster = cluster.ok_or_else(errors::no_swarm_to_manage)?;
            let mut spec = cluster.spec.clone().unwrap_or_default();
            to.write(&mut spec);
            match self.update_spec(cluster, spec).await {
                Ok(()) => {
                    info!(phase = %to.phase, to.port, to.tcp_port, "switched the swarm's tunnel");
                    return Ok(());
                }
                Err(error) if attempt == ATTEMPTS => return Err(error),
                Err(_) => sleep(retry::jittered(PAUSE)).await,
            }
            attempt += 1;
        }
    }

    /// Waits until each node that is not down has applied `step`. Returns why some have not.
    async fn wait_for_nodes(&self, step: Switch, goal: Switch) -> Result<Option<String>> {
        let deadline = Instant::now() + PHASE_TIMEOUT;
        let mut answers = BTreeMap::new();
        loop {
            let state = self.view().await?;
            match Switch::of(&state) {
                stored if stored == step => {}
                stored if stored == goal => return Ok(None),
                stored => return Err(overtaken(stored)),
            }
            let mut up = node_names(&state, |state| state != pb::node_status::State::Down);
            // A node that waits for encryption has no traffic that the switch could cut off.
            up.retain(|id, _| !encryption::is_waiting(&state.nodes[id]));
            let mut late = BTreeMap::new();
            for (id, name) in &up {
                if let Some(problem) = problem(answers.get(id), step, goal, &up) {
                    late.insert(id.clone(), format!("node {name} {problem}"));
                }
            }
            if late.is_empty() || Instant::now() > deadline {
                return Ok(list(late.into_values(), "; "));
            }
            sleep(PAUSE).await;
            // If this fails during an election, the next round asks again.
            let asked = self.ask_readiness(late.into_keys().collect(), ANSWER_TIMEOUT);
            answers.extend(asked.await.unwrap_or_default());
        }
    }
}

/// Returns the step that is undone if nodes fail in it. New ports are tried without standby, in
/// which packets would leave in the clear.
fn trial(start: Switch, goal: Switch) -> Switch {
    match (start.phase, goal.phase) {
        (Phase::On, Phase::On) => goal,
        (_, Phase::On) => goal.in_phase(Phase::Standby),
        _ => start.in_phase(Phase::Standby),
    }
}

fn overtaken(stored: Switch) -> Error {
    Error::conflict(format!(
        "another command has changed the switch meanwhile, to {} with ports {}/udp and {}/tcp",
        stored.phase, stored.port, stored.tcp_port
    ))
}

/// Says why a node is not ready, in words that follow its name.
fn problem(
    answer: Option<&Result<Paths, String>>,
    step: Switch,
    goal: Switch,
    up: &BTreeMap<String, String>,
) -> Option<String> {
    let paths = match answer {
        Some(Ok(paths)) => paths,
        Some(Err(reason)) => return Some(reason.escape_debug().take(300).collect()),
        None => return Some("does not answer".into()),
    };
    let has_applied =
        paths.switch == step || paths.switch == goal || (paths.switch.is_off() && goal.is_off());
    if has_applied && goal.is_off() {
        return None;
    }
    let ports = format!("{}/udp or {}/tcp", step.port, step.tcp_port);
    if let Some(error) = paths.error.as_ref().or(paths.tcp_error.as_ref()) {
        let error = error.replace(char::is_control, " ");
        return Some(format!(
            "cannot run the tunnel on port {ports}: {error:.300}"
        ));
    }
    if !has_applied {
        return Some("has not followed the switch".into());
    }
    let unreached = paths.unreached.iter().filter_map(|id| up.get(id).cloned());
    Some(format!(
        "does not reach {} on port {ports}",
        list(unreached, ", ")?
    ))
}

/// Names the nodes that only the tunnel connects with the others.
fn cut_off(directory: &Directory) -> Option<String> {
    let members = || directory.members.values();
    let family = |member: &Member| member.endpoints.first().map(IpAddr::is_ipv4);
    let usual = members().find(|member| member.manager).and_then(family);
    let mut owners = BTreeMap::<_, usize>::new();
    for member in members().filter(|member| !member.behind_nat) {
        *owners.entry(member.endpoints.first()).or_default() += 1;
    }
    let named = members().filter_map(|member| {
        let reason = if member.behind_nat || owners[&member.endpoints.first()] > 1 {
            "behind NAT"
        } else if family(member) != usual {
            "another IP version"
        } else {
            return None;
        };
        Some(format!("{} ({reason})", member.name))
    });
    let named = list(named, ", ")?;
    Some(format!(
        "without the tunnel, the containers of these nodes are cut off: {named}"
    ))
}

fn down_warning(state: &State) -> Option<String> {
    let down = node_names(state, |state| state == pb::node_status::State::Down);
    let down = list(down.into_values(), ", ")?;
    Some(format!(
        "these nodes are down, and follow when they return: {down}"
    ))
}

/// Returns the names by id. Nodes that have never had a session are left out.
fn node_names(
    state: &State,
    wanted: fn(pb::node_status::State) -> bool,
) -> BTreeMap<String, String> {
    let named = state.nodes.values().filter_map(|node| {
        let name = node.description.as_ref()?.hostname.escape_debug();
        wanted(node.status.as_ref()?.state()).then(|| (node.id.clone(), name.take(64).collect()))
    });
    named.collect()
}

/// Joins the first few items. Returns `None` if there are none.
fn list(items: impl Iterator<Item = String>, separator: &str) -> Option<String> {
    let mut items: Vec<_> = items.collect();
    items.sort();
    if items.len() > MAX_NAMED {
        let more = items.split_off(MAX_NAMED).len();
        items.push(format!("and {more} more"));
    }
    (!items.is_empty()).then(|| items.join(separator))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn switch(phase: Phase, port: u16) -> Switch {
        Switch {
            phase,
            port,
            tcp_port: 443,
        }
    }

    #[test]
    fn only_a_change_of_ports_skips_standby() {
        use Phase::{Off, On, Standby};
        for (start, goal, expected) in [
            (Off, On, switch(Standby, 2)),
            (Standby, On, switch(Standby, 2)),
            (On, On, switch(On, 2)),
            (On, Off, switch(Standby, 1)),
        ] {
            assert_eq!(trial(switch(start, 1), switch(goal, 2)), expected);
        }
    }

    #[test]
    fn a_node_has_to_reach_only_those_that_are_up() {
        let step = switch(Phase::Standby, 1);
        let on = switch(Phase::On, 1);
        let paths = Ok(Paths {
            switch: step,
            unreached: vec!["a".into(), "b".into()],
            ..Paths::default()
        });
        let up = BTreeMap::from([("a".to_owned(), "h1".to_owned())]);
        let found = problem(Some(&paths), step, on, &up).unwrap();
        assert_eq!(found, "does not reach h1 on port 1/udp or 443/tcp");
        assert_eq!(problem(Some(&paths), step, on, &BTreeMap::new()), None);
        assert_eq!(problem(Some(&paths), step, Switch::default(), &up), None);
        assert!(problem(Some(&paths), on, on, &BTreeMap::new()).is_some());
        assert!(problem(None, step, on, &up).is_some());
        let refusal = Err("cannot report".to_owned());
        assert_eq!(
            problem(Some(&refusal), step, on, &up).unwrap(),
            "cannot report"
        );
    }

    #[test]
    fn nat_a_shared_address_and_another_ip_version_need_the_tunnel() {
        let mut directory = Directory::default();
        for (name, address) in [
            ("m", "192.0.2.1"),
            ("a", "10.0.0.2"),
            ("b", "192.0.2.2"),
            ("c", "192.0.2.2"),
            ("d", "2001:db8::1"),
            ("e", "10.0.0.2"),
        ] {
            let member = Member {
                name: name.into(),
                number: 1,
                key: [0; 32],
                endpoints: vec![address.parse().unwrap()],
                manager: name == "m",
                relay: false,
                behind_nat: name == "a",
            };
            directory.members.insert(name.into(), member);
        }
        let named = ": a (behind NAT), b (behind NAT), c (behind NAT), d (another IP version)";
        assert!(cut_off(&directory).unwrap().ends_with(named));
    }
}
