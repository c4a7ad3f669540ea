//! The failure detector: ping a member, then send indirect pings and a ping over a stream, then suspect it.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{rngs::StdRng, seq::SliceRandom};

use super::{
    members::Member,
    prober::{ForwardedPing, PROBE_INTERVAL, Probe},
    state::{Action, Swim},
    suspicion::LAST_CALL,
};
use crate::{
    broadcast::pick,
    wire::{
        kind,
        message::{IndirectPing, Ping, State, encode_ack, encode_nack},
    },
};

/// memberlist's `ProbeTimeout`.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// memberlist's `IndirectChecks`.
const INDIRECT_CHECKS: usize = 3;
/// Interval between pings to a member that missed a probe.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of pings forwarded for other nodes at a time.
const MAX_FORWARDED_PINGS: usize = 1024;

impl Swim {
    pub fn slowdown(&self) -> u32 {
        self.prober.slowdown
    }

    pub fn set_slowdown(&mut self, factor: u32) {
        self.prober.slowdown = factor.max(1);
    }

    pub fn set_respite(&mut self, respite: Duration) {
        self.prober.respite = respite;
    }

    /// The kernel accepts connections for a frozen agent, but not for one that has ended.
    pub(super) fn check_for_frozen_agent(&mut self, name: &str) {
        if self.prober.respite.is_zero() {
            return;
        }
        let seq = self.next_seq();
        if let Some(member) = self.members.get(name) {
            self.actions.push_back(Action::StreamPing {
                to: member.alive.addr,
                seq,
                message: self.ping(seq, name).encode(),
                timeout: LAST_CALL,
            });
        }
    }

    /// The host of a member has accepted the connection for a ping.
    pub fn handle_stream_open(&mut self, addr: SocketAddr) {
        let names = Vec::from_iter(self.members.at(addr).map(|m| m.alive.node.clone()));
        for name in names {
            if let Some(member) = self.members.get_mut(&name)
                && let Some(suspicion) = &mut member.suspicion
            {
                suspicion.grant_respite(self.prober.respite);
            }
        }
    }

    fn ping(&self, seq: u32, node: &str) -> Ping {
        Ping {
            seq,
            node: node.to_owned(),
            source: Some(self.local.addr),
            source_node: self.local.node.clone(),
        }
    }

    /// Pings a suspect or dead member and tells it what we believe. If it is alive, it refutes that to us directly.
    pub(super) fn challenge(&mut self, name: &str) {
        let seq = self.next_seq();
        let Some(member) = self.members.get(name) else {
            return;
        };
        let ping = self.ping(seq, name).encode();
        let suspect = self.accuse(member).encode(kind::SUSPECT);
        self.send(member.alive.addr, vec![ping, suspect]);
    }

    pub(super) fn handle_ping(&mut self, from: SocketAddr, ping: Ping) {
        if !ping.node.is_empty() && ping.node != self.local.node {
            // The sender means the agent that had this address before us.
            self.send(ping.source.unwrap_or(from), vec![self.local.encode()]);
            return;
        }
        self.send_with_gossip(ping.source.unwrap_or(from), encode_ack(ping.seq));
    }

    pub(super) fn handle_indirect_ping(
        &mut self,
        now: Instant,
        from: SocketAddr,
        request: IndirectPing,
    ) {
        if self.prober.forwarded_pings.len() >= MAX_FORWARDED_PINGS {
            return;
        }
        let seq = self.next_seq();
        let mut target = request.target;
        if target.port() == 0 {
            target.set_port(self.local.addr.port());
        }
        let forwarded = ForwardedPing {
            origin: request.source.unwrap_or(from),
            origin_seq: request.seq,
            nack: request.nack,
            deadline: now + PROBE_TIMEOUT * self.prober.slowdown,
        };
        self.prober.forwarded_pings.insert(seq, forwarded);
        let ping = self.ping(seq, &request.node).encode();
        self.send_with_gossip(target, ping);
    }

    pub(super) fn handle_ack(&mut self, seq: u32) {
        if self
            .prober
            .current
            .as_ref()
            .is_some_and(|probe| probe.seq == seq)
        {
            let target = self.prober.current.take().map(|probe| probe.target);
            self.improve_health();
            self.member_answered(&target.unwrap_or_default());
        } else if let Some((name, _)) = self.prober.recheck_pings.remove(&seq) {
            self.member_answered(&name);
        } else if let Some(forwarded) = self.prober.forwarded_pings.remove(&seq) {
            self.send_with_gossip(forwarded.origin, encode_ack(forwarded.origin_seq));
        }
    }

    pub(super) fn handle_nack(&mut self, seq: u32) {
        if let Some(probe) = self
            .prober
            .current
            .as_mut()
            .filter(|probe| probe.seq == seq)
        {
            probe.nacks += 1;
        }
    }

    /// A node answered a ping over a stream. This counts only if the probe gets no answer over UDP.
    pub fn handle_stream_ack(&mut self, seq: u32) {
        if let Some(probe) = self
            .prober
            .current
            .as_mut()
            .filter(|probe| probe.seq == seq)
        {
            probe.stream_acked = true;
        }
    }

    pub(super) fn probe_deadline(&self) -> Instant {
        let forwarded_pings = self
            .prober
            .forwarded_pings
            .values()
            .map(|forwarded| forwarded.deadline);
        let current = self.prober.current.as_ref();
        let current = current.map(|probe| probe.indirect_at.unwrap_or(probe.deadline));
        forwarded_pings
            .chain(current)
            .fold(self.prober.next, Instant::min)
    }

    pub(super) fn probe_timeout(&mut self, now: Instant, rng: &mut StdRng) {
        self.expire_forwarded_pings(now);
        if let Some(probe) = &mut self.prober.current {
            if probe.indirect_at.is_some_and(|at| at <= now) {
                probe.indirect_at = None;
                self.probe_indirectly(now, rng);
            } else if probe.indirect_at.is_none() && probe.deadline <= now {
                self.probe_failed(now);
            }
        }
        if self.prober.next <= now {
            self.prober.next = now + PROBE_INTERVAL * self.prober.slowdown;
            if self.prober.current.is_none() && !self.has_left {
                self.probe_next(now, rng);
            }
        }
    }

    /// A member answered a ping. Reports it as recovered if it had missed a probe.
    fn member_answered(&mut self, name: &str) {
        if let Some(member) = self.members.get_mut(name)
            && member.recheck_at.take().is_some()
        {
            self.prober
                .recheck_pings
                .retain(|_, (checked, _)| checked != name);
            // End the probe of this member: with a bad health score it would delay the next probes for seconds.
            if self
                .prober
                .current
                .as_ref()
                .is_some_and(|probe| probe.target == name)
            {
                self.prober.current = None;
            }
            self.actions.push_back(Action::Recovered {
                name: name.to_owned(),
                missed_our_probe: true,
            });
        }
    }

    pub(super) fn recheck_members(&mut self, now: Instant) {
        self.prober
            .recheck_pings
            .retain(|_, (_, until)| *until > now);
        let due = |member: &Member| member.recheck_at.is_some_and(|at| at <= now);
        let due = self.members.unsettled().filter(|member| due(member));
        let due: Vec<(String, SocketAddr)> =
            due.map(|m| (m.alive.node.clone(), m.alive.addr)).collect();
        for (name, to) in due {
            if let Some(member) = self.members.get_mut(&name) {
                member.recheck_at = Some(now + RECHECK_INTERVAL * self.prober.slowdown);
            }
            let seq = self.next_seq();
            let ping = self.ping(seq, &name).encode();
            self.prober
                .recheck_pings
                .insert(seq, (name, now + PROBE_INTERVAL * self.prober.slowdown));
            self.send(to, vec![ping]);
        }
    }

    fn expire_forwarded_pings(&mut self, now: Instant) {
        let due = |forwarded: &ForwardedPing| forwarded.deadline <= now;
        let expired: Vec<ForwardedPing> = self
            .prober
            .forwarded_pings
            .extract_if(.., |_, forwarded| due(forwarded))
            .map(|(_, ping)| ping)
            .collect();
        for forwarded in expired.into_iter().filter(|forwarded| forwarded.nack) {
            self.send_with_gossip(forwarded.origin, encode_nack(forwarded.origin_seq));
        }
    }

    fn probe_next(&mut self, now: Instant, rng: &mut StdRng) {
        let up = |swim: &Self, name: &String| swim.members.get(name).is_some_and(|m| m.is_up());
        let mut refilled = false;
        let target = loop {
            match self.prober.round.pop() {
                Some(name) if up(self, &name) => break name,
                Some(_) => {}
                None if refilled => return,
                None => {
                    refilled = true;
                    self.prober.round = self.up().map(|(name, _)| name.to_owned()).collect();
                    self.prober.round.shuffle(rng);
                }
            }
        };
        let seq = self.next_seq();
        let Some(member) = self.members.get(&target) else {
            return;
        };
        let to = member.alive.addr;
        let ping = self.ping(seq, &target).encode();
        if member.state == State::Alive {
            self.send_with_gossip(to, ping);
        } else {
            // Tell it about the suspicion, so that it can refute at once.
            let suspect = self.accuse(member).encode(kind::SUSPECT);
            self.send(to, vec![ping, suspect]);
        }
        self.prober.current = Some(Probe {
            seq,
            target,
            indirect_at: Some(now + PROBE_TIMEOUT * self.prober.slowdown),
            deadline: now + PROBE_INTERVAL * self.prober.slowdown * (self.health() + 1),
            expected_nacks: 0,
            nacks: 0,
            stream_acked: false,
        });
    }

    fn probe_indirectly(&mut self, now: Instant, rng: &mut StdRng) {
        let Some(mut probe) = self.prober.current.take() else {
            return;
        };
        let Some(target) = self.members.get_mut(&probe.target) else {
            return;
        };
        if target.is_up() {
            target.recheck_at = Some(now + RECHECK_INTERVAL * self.prober.slowdown);
        }
        let (addr, versions) = (target.alive.addr, target.alive.versions);
        let helpers = self
            .members
            .values()
            .filter(|m| m.state == State::Alive && m.alive.node != probe.target);
        let helpers = helpers
            .map(|m| (m.alive.addr, m.alive.versions[1] >= 4))
            .collect();
        for (helper, nack) in pick(rng, helpers, INDIRECT_CHECKS) {
            probe.expected_nacks += u32::from(nack);
            let request = IndirectPing {
                seq: probe.seq,
                target: addr,
                node: probe.target.clone(),
                nack,
                source: Some(self.local.addr),
                source_node: self.local.node.clone(),
            };
            self.send_with_gossip(helper, request.encode());
        }
        if versions[1] >= 3 {
            let message = self.ping(probe.seq, &probe.target).encode();
            let timeout = probe.deadline.saturating_duration_since(now);
            self.actions.push_back(Action::StreamPing {
                to: addr,
                seq: probe.seq,
                message,
                timeout,
            });
        }
        self.prober.current = Some(probe);
    }

    fn probe_failed(&mut self, now: Instant) {
        let Some(probe) = self.prober.current.take() else {
            return;
        };
        if probe.stream_acked {
            tracing::warn!(
                node = probe.target,
                addr = self
                    .members
                    .get(&probe.target)
                    .map(|member| member.alive.addr.to_string()),
                "node answers over TCP but not over UDP: a firewall may block port 7946/udp"
            );
            self.improve_health();
            if let Some(member) = self.members.get(&probe.target)
                && self.shares_digests(&member.alive)
            {
                self.actions.push_back(Action::OnlyStreams {
                    name: probe.target,
                    addr: member.alive.addr,
                    is_suspect: member.state == State::Suspect,
                });
            }
            return;
        }
        let penalty = match probe.expected_nacks {
            0 => 1,
            expected => expected.saturating_sub(probe.nacks),
        };
        self.worsen_health(penalty);
        if let Some(accusation) = self.members.get(&probe.target).map(|m| self.accuse(m)) {
            self.handle_suspect(now, accusation, None);
        }
    }
}
