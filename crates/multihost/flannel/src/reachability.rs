//! Pings some peers through our routes, and decides whether this host is to blame if they stop
//! answering. `/readyz` then fails, which stops a rollout.
//!
//! A witness is a peer's subnet that has answered. A peer that is down or broken must not count:
//! Kubernetes replaces all pods of a DaemonSet that are not ready at once.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ipnet::IpNet;
use netstate::route_to;
use path_probe::ping;
use rand::seq::IteratorRandom as _;
use tokio::time::sleep;

use crate::config::NetworkConfig;
use crate::env::host_addresses;
use crate::error::Error;
use crate::lease::Subnets;
use crate::peer_probe::{Outcome, PATIENCE, Target, inner_address};
use crate::state::{AgentState, Facts};

/// The most subnets that are pinged in a round.
const WITNESSES: usize = 16;
/// The pause before each round. Before the first, it lets the peers act on this host's lease.
const PAUSE: Duration = Duration::from_secs(1);
/// So many rounds without an answer count as silence.
const ROUNDS: u32 = 3;

struct Probe {
    subnet: IpNet,
    link: String,
    outcome: Outcome,
}

#[derive(Default)]
struct Witness {
    silent_rounds: u32,
    /// It has answered before this agent's start, and not since.
    is_inherited: bool,
}

#[derive(Default)]
pub struct Witnesses(BTreeMap<IpNet, Witness>);

impl Witnesses {
    /// Finds the peers that answer through the routes of the former agent.
    pub async fn before_any_change(
        state: &AgentState,
        config: &NetworkConfig,
    ) -> Result<Self, Error> {
        let routes = state.kernel.host_routes().await?.into_iter();
        let routes = routes.filter(|route| route.via.is_some() && config.contains(route.dst));
        let subnets = routes
            .map(|route| route.dst)
            .sample(&mut rand::rng(), WITNESSES);
        let witness = |subnet| async move {
            let answers = ping(inner_address(config, subnet)?, PATIENCE).await.ok()?;
            answers.then_some((
                subnet,
                Witness {
                    silent_rounds: 0,
                    is_inherited: true,
                },
            ))
        };
        let found = join_all(subnets.into_iter().map(witness)).await;
        let witnesses = Self(found.into_iter().flatten().collect());
        state
            .facts
            .send_modify(|facts| facts.is_unchecked = !witnesses.0.is_empty());
        Ok(witnesses)
    }

    pub async fn follow(mut self, state: &AgentState, own: Subnets) -> ! {
        // The sender outlives this wait.
        let _ = state
            .facts
            .subscribe()
            .wait_for(|facts| facts.has_routes)
            .await;
        loop {
            sleep(PAUSE).await;
            let (targets, refused) = self.choose(&state.facts.borrow());
            let probe = |target: Target| {
                let is_witness = self.0.contains_key(&target.subnet);
                async move {
                    let outcome = if is_witness {
                        target.probe().await
                    } else {
                        ping(target.inner, PATIENCE)
                            .await
                            .ok()?
                            .then_some(Outcome::Answers)?
                    };
                    Some(Probe {
                        subnet: target.subnet,
                        link: target.link,
                        outcome,
                    })
                }
            };
            let probes = join_all(targets.into_iter().map(probe)).await;
            let fault = self.judge(&Vec::from_iter(probes.into_iter().flatten()));
            state.set_fault(
                refused
                    .or(fault)
                    .or_else(|| own.iter().find_map(forwarding_fault)),
            );
            state.facts.send_modify(|facts| facts.is_unchecked = false);
        }
    }

    /// Returns the witnesses and some further subnets to ping. Also returns a fault if this agent
    /// refuses a lease that the former one has routed.
    fn choose(&mut self, facts: &Facts) -> (Vec<Target>, Option<String>) {
        let all = facts.peers.values().flat_map(|peer| &peer.targets);
        let (mut targets, others): (Vec<_>, Vec<_>) =
            all.partition(|target| self.0.contains_key(&target.subnet));
        let refusal = |subnet: &IpNet| {
            facts.peers.iter().find_map(|(name, peer)| {
                // A lease that cannot be read may be for any subnet.
                let lease = peer.lease.as_ref().ok();
                let may_have_it =
                    lease.is_none_or(|lease| lease.subnets.iter().any(|own| own == *subnet));
                let problem = peer.problem.as_ref()?;
                may_have_it.then(|| format!("{name}: {problem}"))
            })
        };
        let mut fault = None;
        self.0.retain(|subnet, witness| {
            let has_lease = targets.iter().any(|target| target.subnet == *subnet);
            if !has_lease
                && witness.is_inherited
                && let Some(refused) = refusal(subnet)
            {
                fault = Some(format!(
                    "{subnet} answered before this agent started, which has no route to {refused}"
                ));
                return true;
            }
            has_lease
        });
        let room = WITNESSES.saturating_sub(targets.len());
        targets.extend(others.into_iter().sample(&mut rand::rng(), room));
        (targets.into_iter().cloned().collect(), fault)
    }

    /// Records a round. Returns why this host is to blame, if it is.
    fn judge(&mut self, probes: &[Probe]) -> Option<String> {
        let mut fault = None;
        for Probe {
            subnet,
            link,
            outcome,
        } in probes
        {
            let witness = self.0.entry(*subnet).or_default();
            if *outcome == Outcome::Answers {
                *witness = Witness::default();
                continue;
            }
            witness.silent_rounds = witness.silent_rounds.saturating_add(1);
            if witness.silent_rounds < ROUNDS && !witness.is_inherited {
                continue;
            }
            let family = probes
                .iter()
                .filter(|other| other.subnet.addr().is_ipv6() == subnet.addr().is_ipv6());
            let on_link = |outcome| {
                family
                    .clone()
                    .filter(|other| other.link == *link && other.outcome == outcome)
                    .count()
            };
            let link_works = on_link(Outcome::Answers) > 0;
            // One silent peer on a link says little while peers on other links answer.
            let is_general = on_link(Outcome::OnlyHostAnswers) > 1
                || family
                    .clone()
                    .all(|other| other.outcome != Outcome::Answers);
            let reason = match outcome {
                Outcome::Blocked(reason) => reason.clone(),
                Outcome::OnlyHostAnswers if witness.is_inherited => {
                    "it answered until this agent started, and its host still does".into()
                }
                Outcome::Silent if witness.is_inherited && !link_works => {
                    "it answered until this agent started".into()
                }
                Outcome::OnlyHostAnswers if !link_works && is_general => {
                    format!("its host answers, but no peer does through {link}")
                }
                _ => {
                    self.0.remove(subnet);
                    continue;
                }
            };
            fault.get_or_insert(format!("{subnet} no longer answers: {reason}"));
        }
        fault
    }
}

/// The host's own pings do not show this fault. It is none before the containers' bridge exists.
fn forwarding_fault(own: IpNet) -> Option<String> {
    let key = if own.addr().is_ipv6() {
        "net.ipv6.conf.all.forwarding"
    } else {
        "net.ipv4.ip_forward"
    };
    let value = std::fs::read_to_string(format!("/proc/sys/{}", key.replace('.', "/"))).ok()?;
    let is_fault = value.trim() == "0" && route_to(host_addresses(own).nth(1)?).ok()??.dst == own;
    is_fault.then(|| format!("{key} is off"))
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Answers, Blocked, NoTunnel, OnlyHostAnswers, Silent};
    use super::*;

    /// Returns the number of the first round in which this host is blamed.
    fn blamed(outcomes: &[Outcome], is_inherited: bool) -> Option<u32> {
        let probes = Vec::from_iter((1..).zip(outcomes).map(|(n, outcome)| Probe {
            subnet: IpNet::new_assert([10, 5, n, 0].into(), 24),
            link: "flannel.1".into(),
            outcome: outcome.clone(),
        }));
        let witness = |probe: &Probe| {
            (
                probe.subnet,
                Witness {
                    silent_rounds: 0,
                    is_inherited,
                },
            )
        };
        let mut witnesses = Witnesses(probes.iter().map(witness).collect());
        (1..=ROUNDS).find(|_| witnesses.judge(&probes).is_some())
    }

    #[test]
    fn this_host_is_not_blamed_for_a_broken_peer() {
        for (outcomes, later, after_start) in [
            ([Answers, Answers], None, None),
            ([Silent, Answers], None, None),
            ([NoTunnel, NoTunnel], None, None),
            ([OnlyHostAnswers, Answers], None, Some(1)),
            ([Silent, Silent], None, Some(1)),
            ([OnlyHostAnswers, OnlyHostAnswers], Some(ROUNDS), Some(1)),
            ([Blocked(String::new()), Answers], Some(ROUNDS), Some(1)),
        ] {
            assert_eq!(blamed(&outcomes, false), later, "{outcomes:?}");
            assert_eq!(blamed(&outcomes, true), after_start, "{outcomes:?}");
        }
    }
}
