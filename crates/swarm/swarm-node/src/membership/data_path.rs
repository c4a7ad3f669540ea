//! Finds the nodes that gossip reaches but VXLAN does not, as when a firewall closes the data path port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::sync::watch;

const ROUND: Duration = Duration::from_secs(3);
const HOSTS_PER_ROUND: usize = 8;
/// How long an answer counts.
const ANSWERED_FOR: Duration = Duration::from_secs(300);
/// Hosts that are known to be silent leave most rounds to the others.
const SILENT_EVERY: usize = 4;
/// A node that has died is gone from gossip after so many rounds.
const MISSES: u8 = 4;

#[derive(Clone, Copy)]
enum Outcome {
    Answered(Instant),
    Missed(u8),
}

pub async fn find_silent_hosts(networks: cnm::Controller, silent: watch::Sender<Vec<IpAddr>>) {
    let mut results = BTreeMap::<IpAddr, Outcome>::new();
    for round in (0..SILENT_EVERY).cycle() {
        tokio::time::sleep(ROUND).await;
        let mut present = BTreeSet::new();
        let mut chosen = BTreeSet::new();
        let choose = |host: IpAddr| {
            // The tunnel reports its own paths.
            if tunnel::device::is_inside(host) {
                return false;
            }
            present.insert(host);
            let is_due = match results.get(&host) {
                Some(Outcome::Answered(at)) => at.elapsed() >= ANSWERED_FOR,
                Some(Outcome::Missed(MISSES)) => round == 0,
                _ => true,
            };
            if is_due && chosen.len() < HOSTS_PER_ROUND {
                chosen.insert(host);
            }
            chosen.contains(&host)
        };
        let tried = networks.try_tunnels_to(choose).await;
        for (host, answers) in tried.unwrap_or_default() {
            let result = match results.get(&host) {
                _ if answers => Outcome::Answered(Instant::now()),
                Some(Outcome::Missed(count)) => Outcome::Missed(MISSES.min(count + 1)),
                _ => Outcome::Missed(1),
            };
            results.insert(host, result);
        }
        results.retain(|host, _| present.contains(host));
        let missed = results
            .iter()
            .filter(|(_, result)| matches!(result, Outcome::Missed(MISSES)));
        silent.send_replace(missed.map(|(host, _)| *host).collect());
    }
}
