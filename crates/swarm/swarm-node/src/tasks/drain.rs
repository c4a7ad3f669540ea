//! How long to wait between withdrawing a task's names from DNS and load balancing, and sending its process the stop signal.
//!
//! Pontoon nodes confirm that they no longer send connections to the task. Once all have, and no client is connected, the
//! process is stopped. Docker's nodes confirm nothing and get a fixed delay. (Docker itself always waits 2 s.)

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::time::{Duration, Instant};

use peer_gossip::Withdrawal;

use crate::peer_exchange::GossipSlot;

/// Delay for what nobody confirms: gossip spreads the withdrawal in rounds of 200 ms, clients that have just looked up the
/// name connect, and open connections end.
const UNCONFIRMED_DELAY: Duration = Duration::from_millis(500);
/// Longest wait for confirmations.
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
                Decision::StopWhenIdle if !self.has_clients().await => return waited,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn has_clients(&self) -> bool {
        let pid = self.pid;
        let look = move || {
            ["tcp", "tcp6"].iter().any(|table| {
                let table = File::open(format!("/proc/{pid}/net/{table}"));
                table.is_ok_and(|table| has_clients(BufReader::new(table)))
            })
        };
        tokio::task::spawn_blocking(look).await.unwrap_or(false)
    }
}

#[derive(Debug, PartialEq)]
enum Decision {
    Stop,
    /// Stop as soon as no client is connected.
    StopWhenIdle,
    Wait,
}

fn decide(waited: Duration, withdrawal: Withdrawal, found_by_dns: bool) -> Decision {
    let confirmed = !withdrawal.unpublished && withdrawal.unconfirmed == 0;
    if waited >= TIMEOUT || confirmed && waited >= UNCONFIRMED_DELAY {
        Decision::Stop
    } else if confirmed && withdrawal.silent_nodes == 0 && !found_by_dns {
        Decision::StopWhenIdle
    } else {
        Decision::Wait
    }
}

/// Whether a socket table (`/proc/PID/net/tcp`) has a connection to a listening port. The kernel lists listeners first.
fn has_clients(table: impl BufRead) -> bool {
    const LISTEN: &str = "0A";
    /// ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT and LAST_ACK: a request or its answer may still be on the way.
    const CONNECTED: [&str; 5] = ["01", "03", "04", "08", "09"];
    let mut listening = std::collections::BTreeSet::new();
    for line in table.lines().map_while(Result::ok) {
        let mut words = line.split_whitespace().skip(1);
        let (Some(local), Some(state)) = (words.next(), words.nth(1)) else {
            continue;
        };
        let Some((_, port)) = local.rsplit_once(':') else {
            continue;
        };
        if state == LISTEN {
            listening.insert(port.to_owned());
        } else if CONNECTED.contains(&state) && listening.contains(port) {
            return true;
        }
    }
    false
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
        assert_eq!(at(500, withdrawal(false, 0, 1), true), Decision::Stop);
        // A Pontoon node that does not confirm: a longer wait, but not for ever.
        assert_eq!(at(1999, withdrawal(false, 1, 0), false), Decision::Wait);
        assert_eq!(at(2000, withdrawal(true, 1, 1), false), Decision::Stop);
    }

    #[test]
    fn clients_are_connections_to_a_listening_port() {
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr\n";
        let listener = "   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000\n";
        let line = |port: &str, state: &str| {
            format!("   1: 0500000A:{port} 0600000A:D2F0 {state} 00000000:00000000 00:00000000\n")
        };
        let has = |rest: &str| has_clients(format!("{head}{listener}{rest}").as_bytes());
        assert!(!has(""));
        assert!(has(&line("0050", "01")));
        assert!(has(&line("0050", "08")), "half closed");
        assert!(!has(&line("0050", "06")), "TIME_WAIT");
        assert!(!has(&line("C350", "01")), "the task is the client");
        assert!(!has_clients(&b"\xff\xfe: no table\n\n 1: 2\n"[..]));
    }
}
