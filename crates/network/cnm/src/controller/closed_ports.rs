//! Finds the published ports that the host's input rules close.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use engine_types::pontoon::ClosedPort;
use engine_types::{Error, Result};
use netstate::{Ns, ProbedHook, Prober, RELAYED_CLIENTS, StrangerProbe};

use super::Controller;
use crate::model::Publish;
use crate::sandbox::input_gate::{bridge_rows, can_probe, update_gate};

/// Another CPU may handle a probe.
const PROBE_TIME: Duration = Duration::from_millis(20);
/// Each probe of a closed port leaves a line in the firewall's log.
const MAX_PROBED: usize = 1024;
const PROBE_OWNER: &str = "port-probes";

/// The protocol, and the first and last port.
type Range = (String, u16, u16);

impl Controller {
    /// Returns a warning for each of these ports that the host's firewall would close.
    pub async fn closed_port_warnings(
        &self,
        ports: &[Publish],
        are_of_service: bool,
    ) -> Vec<String> {
        let (has_gate, default) = {
            let host = &self.0.state().host;
            let default = if are_of_service {
                host.ingress_binding
            } else {
                host.default_binding
            };
            (host.firewall.host_policy, default)
        };
        let ranges = ports.iter().filter_map(|port| {
            if !port.is_exact() {
                return None;
            }
            let (first, _) = port.host?;
            let last = first.saturating_add(port.count - 1);
            let at = port.host_ip.parse().unwrap_or(default);
            Some((at, (port.protocol.clone(), first, last)))
        });
        let ranges = BTreeSet::from_iter(ranges);
        if !has_gate || ranges.is_empty() {
            return Vec::new();
        }
        let (place, run) = if are_of_service {
            ("This manager's", "run on each node")
        } else {
            ("The host's", "run")
        };
        let closed = match self.closed(ranges).await {
            Ok(closed) => closed,
            Err(error) => {
                return vec![format!(
                    "{place} firewall may close the published ports. The check has failed: {error}"
                )];
            }
        };
        let warning = |ClosedPort {
                           port,
                           opening_command,
                       }| {
            format!(
                "{place} firewall closes port {port} to unknown clients. To open it, {run}: {opening_command}"
            )
        };
        closed.into_iter().map(warning).collect()
    }

    /// Lists the published ports that the host's input rules close, or would close without `firewall-policy=always`.
    pub async fn closed_ports(&self) -> Result<Vec<ClosedPort>> {
        let mut ranges = BTreeSet::new();
        {
            let state = self.0.state();
            for mapping in state
                .sandboxes
                .values()
                .flat_map(|sandbox| &sandbox.mappings)
            {
                if let Some((first, last)) = mapping.host_ports() {
                    ranges.insert((mapping.host_ip, (mapping.protocol.clone(), first, last)));
                }
            }
            let of_services = state.ingress_ports.all().cloned();
            ranges.extend(of_services.map(|range| (state.host.ingress_binding, range)));
        }
        self.closed(ranges).await
    }

    async fn closed(&self, ranges: BTreeSet<(IpAddr, Range)>) -> Result<Vec<ClosedPort>> {
        let context = &self.0;
        update_gate(context).await?;
        let filters = context.kernel.host_filters().await;
        let Some(firewall) = filters.map_err(Error::system)?.input.ipv4 else {
            return Ok(Vec::new());
        };
        if !can_probe(context) {
            return Ok(Vec::new());
        }
        let _one_at_a_time = context.gates.lock().await;
        let rows = bridge_rows(context, |driver, host| {
            driver.stranger_probe_rows(&[], host)
        });
        context.set_rows(vec![(PROBE_OWNER.into(), rows)]).await?;
        let closed = context.run_in(&Ns::Host, move || probe(ranges)).await;
        if !context.config.firewall.host_policy {
            context
                .set_rows(vec![(PROBE_OWNER.into(), Vec::new())])
                .await?;
        }
        let describe = |(protocol, first, last): Range| ClosedPort {
            opening_command: firewall.opening_command(&protocol, first, last),
            port: if first == last {
                format!("{first}/{protocol}")
            } else {
                format!("{first}-{last}/{protocol}")
            },
        };
        Ok(closed?
            .map_err(Error::system)?
            .into_iter()
            .map(describe)
            .collect())
    }
}

/// Returns the ranges whose first port a stranger does not reach by the default route.
fn probe(ranges: BTreeSet<(IpAddr, Range)>) -> io::Result<BTreeSet<Range>> {
    let mut prober = Prober::open()?;
    let client = RELAYED_CLIENTS.network();
    let Some(uplink) = prober.uplink(None)? else {
        return Ok(BTreeSet::new());
    };
    let mut waiting = Vec::new();
    for (at, range) in ranges {
        let is_reached = at.is_ipv4() && at.is_unspecified() || at == uplink.address;
        if !is_reached || range.0 == "sctp" || waiting.len() == MAX_PROBED {
            continue;
        }
        let probe = StrangerProbe {
            client,
            is_udp: range.0 == "udp",
            port: range.1,
            hook: ProbedHook::Input,
        };
        prober.send(&probe, uplink)?;
        if !prober.has_passed(&probe)? {
            waiting.push((probe, range));
        }
    }
    if !waiting.is_empty() {
        std::thread::sleep(PROBE_TIME);
    }
    let mut closed = BTreeSet::new();
    for (probe, range) in waiting {
        if !prober.has_passed(&probe)? {
            closed.insert(range);
        }
    }
    Ok(closed)
}
