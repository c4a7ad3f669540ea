//! How long to wait between withdrawing a task's names from DNS and load balancing, and sending its process the stop signal.
//!
//! Pontoon nodes confirm that they no longer send connections to the task. Once all have, and no client is connected, the
//! process is stopped. Docker's nodes confirm nothing and get a fixed delay. (Docker itself always waits 2 s.)

use std::path::PathBuf;
use std::time::{Duration, Instant};

use netstate::{Clients, run_in_netns, tcp_clients};
use peer_gossip::Withdrawal;

use crate::peer_exchange::GossipSlot;

/// Delay for what nobody confirms: gossip spreads the withdrawal in rounds of 200 ms, clients that have just looked up the
/// name connect, and open connections end.
const UNCONFIRMED_DELAY: Duration = Duration::from_millis(500);
/// Longest wait for confirmations, and for TCP to repeat lost segments.
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running task whose names have been withdrawn.
pub struct Draining {
    /// Ids of network and endpoint.
    pub endpoints: Vec<(String, String)>,
    /// Clients look up the task's own address (`--endpoint-mode dnsrr`) and may connect to it some time later.
    pub found_by_dns: bool,
    pub pid: i64,
}

impl Draining {
    /// Returns when the task's process may be stopped, and how long that took.
    pub async fn wait(&self, gossip: &GossipSlot) -> Duration {
        let start = Instant::now();
        loop {
            let withdrawal = match &*gossip.lock().await {
                Some(gossip) => gossip.withdrawal(&self.endpoints),
                None => Withdrawal::default(),
            };
            let waited = start.elapsed();
            match decide(waited, withdrawal, self.found_by_dns) {
                Decision::Stop => return waited,
                Decision::StopWhenIdle if self.clients().await == Clients::None => return waited,
                Decision::StopWhenDelivered if self.clients().await != Clients::InFlight => {
                    return waited;
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn clients(&self) -> Clients {
        let netns = PathBuf::from(format!("/proc/{}/ns/net", self.pid));
        if !netns.exists() {
            // The process has ended.
            return Clients::None;
        }
        match tokio::task::spawn_blocking(move || run_in_netns(&netns, tcp_clients)).await {
            Ok(Ok(Ok(found))) => found,
            _ => Clients::Connected,
        }
    }
}

#[derive(Debug, PartialEq)]
enum Decision {
    Stop,
    /// Stop as soon as no client is connected.
    StopWhenIdle,
    /// Stop as soon as nothing is in flight to a client.
    StopWhenDelivered,
    Wait,
}

fn decide(waited: Duration, withdrawal: Withdrawal, found_by_dns: bool) -> Decision {
    let confirmed = !withdrawal.unpublished && withdrawal.unconfirmed == 0;
    if waited >= TIMEOUT {
        Decision::Stop
    } else if confirmed && waited >= UNCONFIRMED_DELAY {
        Decision::StopWhenDelivered
    } else if confirmed && withdrawal.silent_nodes == 0 && !found_by_dns {
        Decision::StopWhenIdle
    } else {
        Decision::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_stops_once_every_node_has_confirmed() {
        let withdrawal = |unpublished, unconfirmed, silent_nodes| Withdrawal {
            unpublished,
            unconfirmed,
            silent_nodes,
        };
        let at = |ms, withdrawal, found_by_dns| {
            decide(Duration::from_millis(ms), withdrawal, found_by_dns)
        };
        assert_eq!(
            at(0, withdrawal(false, 0, 0), false),
            Decision::StopWhenIdle
        );
        assert_eq!(at(0, withdrawal(true, 0, 0), false), Decision::Wait);
        // Docker's nodes, and clients that looked up the address: a short fixed delay.
        assert_eq!(at(499, withdrawal(false, 0, 1), false), Decision::Wait);
        assert_eq!(at(499, withdrawal(false, 0, 0), true), Decision::Wait);
        assert_eq!(
            at(500, withdrawal(false, 0, 1), true),
            Decision::StopWhenDelivered
        );
        // A Pontoon node that does not confirm: a longer wait, but not for ever.
        assert_eq!(at(1999, withdrawal(false, 1, 0), false), Decision::Wait);
        assert_eq!(at(2000, withdrawal(true, 1, 1), false), Decision::Stop);
    }
}
