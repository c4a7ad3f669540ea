//! Numbers about this host's networks, for monitoring.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine_types::traffic::Totals;
use netstate::{Ns, Traffic};
use path_probe::Tunnels as _;

use super::Controller;
use super::paths::tunnel_devices;
use crate::network::inspect;
use crate::sandbox::resolver::tell_resolvers;

#[derive(Debug, Default)]
pub struct Metrics {
    pub kernel: netstate::Stats,
    pub resolver: dns::Stats,
    /// Length of the longest IP packet that reaches each node.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    pub interfaces: Vec<Interface>,
    /// Traffic with other hosts on the fast path, by network.
    pub fast_paths: BTreeMap<String, Traffic>,
    /// Number of tasks that a service's name leads to, by network and service.
    pub backends: BTreeMap<(String, String), usize>,
    /// Totals between services.
    pub flows: BTreeMap<flows::Pair, Totals>,
    pub lost_flow_records: u64,
    pub lost_flow_packets: u64,
}

/// A container's interface on a network.
#[derive(Debug)]
pub struct Interface {
    pub network: String,
    pub container: String,
    pub traffic: Traffic,
}

impl Controller {
    pub async fn metrics(&self) -> Metrics {
        let mut metrics = Metrics {
            kernel: self.0.kernel.stats(),
            resolver: tell_resolvers(&self.0).await,
            ..Metrics::default()
        };
        {
            let recorder = &self.0.policies.watching().recorder;
            metrics.flows = recorder.pairs().clone();
            (metrics.lost_flow_records, metrics.lost_flow_packets) =
                (recorder.lost_records, recorder.lost_packets);
        }
        let mut links = BTreeMap::<Ns, Vec<_>>::new();
        let fast_paths = self.0.kernel.fast_path_traffic().await.unwrap_or_default();
        let vtep = self.0.state().host.vtep;
        metrics.path_mtus = vtep.map_or_else(BTreeMap::new, |vtep| self.nodes(vtep));
        {
            let state = self.0.state();
            for (node, mtu) in &mut metrics.path_mtus {
                *mtu = state
                    .path_mtus
                    .get(node)
                    .map_or(*mtu, |path| *path.min(mtu));
            }
            for network in state.all_networks() {
                if let Some((ns, _)) = tunnel_devices(&state, network).first()
                    && let Some(traffic) = fast_paths.get(ns)
                {
                    metrics.fast_paths.insert(network.name.clone(), *traffic);
                }
                for (sandbox, endpoint) in state.endpoints_on(&network.id) {
                    let Some(ns) = sandbox.ns() else { continue };
                    let names = (network.name.clone(), sandbox.spec.name().to_owned());
                    let in_ns = links.entry(ns).or_default();
                    in_ns.push((endpoint.ifname.clone(), names));
                }
                for (service, info) in inspect::services(&state, &network.id) {
                    let tasks = info.tasks.map_or(0, |tasks| tasks.len());
                    if !service.is_empty() {
                        let key = (network.name.clone(), service);
                        metrics.backends.insert(key, tasks);
                    }
                }
            }
        }
        for (ns, links) in links {
            // Not /proc/net: that is the namespace of the process, and this thread has another one.
            let read = || std::fs::read_to_string("/proc/thread-self/net/dev");
            let Ok(Ok(text)) = self.0.run_in(&ns, read).await else {
                // The container has just ended.
                continue;
            };
            for (link, (network, container)) in links {
                metrics
                    .interfaces
                    .extend(traffic(&text, &link).map(|traffic| Interface {
                        network,
                        container,
                        traffic,
                    }));
            }
        }
        metrics
    }
}

/// Finds a link's counters in `/proc/net/dev`.
fn traffic(table: &str, link: &str) -> Option<Traffic> {
    let row = |line: &str| {
        Some(
            line.trim_start()
                .strip_prefix(link)?
                .strip_prefix(':')?
                .to_owned(),
        )
    };
    let row = table.lines().find_map(row)?;
    let numbers: Vec<u64> = row.split_whitespace().flat_map(str::parse).collect();
    Some(Traffic {
        received_bytes: *numbers.first()?,
        received_packets: *numbers.get(1)?,
        sent_bytes: *numbers.get(8)?,
        sent_packets: *numbers.get(9)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_by_the_full_name_of_a_link() {
        let table = "Inter-|   Receive                                                |  Transmit\n \
                     face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed\n \
                     eth10:       1       2    0    0    0     0          0         0        3       4    0    0    0     0       0          0\n  \
                     eth1: 1000       20    0    0    0     0          0         0        300       4    0    0    0     0       0          0\n";
        let expected = Traffic {
            received_bytes: 1000,
            received_packets: 20,
            sent_bytes: 300,
            sent_packets: 4,
        };
        assert_eq!(traffic(table, "eth1"), Some(expected));
        assert_eq!(traffic(table, "eth"), None);
    }
}
