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
        let pid = self.pid;
        let look = move || {
            let tables =
                ["tcp", "tcp6"].map(|table| File::open(format!("/proc/{pid}/net/{table}")));
            tables
                .into_iter()
                .flatten()
                .map(|table| clients(BufReader::new(table)))
                .max()
        };
        let found = tokio::task::spawn_blocking(look).await;
        found.ok().flatten().unwrap_or(Clients::None)
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Clients {
    None,
    Connected,
    /// A client has not acknowledged all that the task has sent. If that was lost, only the task can repeat it.
    InFlight,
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

/// Finds the connections to listening ports in a socket table (`/proc/PID/net/tcp`). The kernel lists listeners first.
fn clients(table: impl BufRead) -> Clients {
    const LISTEN: &str = "0A";
    const SYN_RECV: &str = "03";
    /// Also ESTABLISHED, FIN_WAIT1, CLOSE_WAIT, LAST_ACK and CLOSING: a request or its answer may still be on the way.
    const CONNECTED: [&str; 6] = [SYN_RECV, "01", "04", "08", "09", "0B"];
    let mut listening = std::collections::BTreeSet::new();
    let mut found = Clients::None;
    for line in table.lines().map_while(Result::ok) {
        let mut words = line.split_whitespace().skip(1);
        let (Some(local), Some(state), Some(queues)) = (words.next(), words.nth(1), words.next())
        else {
            continue;
        };
        let Some((_, port)) = local.rsplit_once(':') else {
            continue;
        };
        if state == LISTEN {
            listening.insert(port.to_owned());
        } else if CONNECTED.contains(&state) && listening.contains(port) {
            if state == SYN_RECV || !queues.starts_with("00000000:") {
                return Clients::InFlight;
            }
            found = Clients::Connected;
        }
    }
    found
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

    #[test]
    fn clients_are_connections_to_a_listening_port() {
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr\n";
        let listener = "   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000\n";
        let line = |port: &str, state: &str| {
            format!("   1: 0500000A:{port} 0600000A:D2F0 {state} 00000000:00000000 00:00000000\n")
        };
        let of = |rest: &str| clients(format!("{head}{listener}{rest}").as_bytes());
        assert_eq!(of(""), Clients::None);
        assert_eq!(of(&line("0050", "01")), Clients::Connected);
        assert_eq!(of(&line("0050", "08")), Clients::Connected, "half closed");
        assert_eq!(of(&line("0050", "03")), Clients::InFlight, "SYN_RECV");
        let closing = line("0050", "0B").replace("00000000:", "0000001C:");
        assert_eq!(of(&(line("0050", "01") + &closing)), Clients::InFlight);
        assert_eq!(of(&line("0050", "06")), Clients::None, "TIME_WAIT");
        assert_eq!(
            of(&line("C350", "01")),
            Clients::None,
            "the task is the client"
        );
        assert_eq!(
            clients(&b"\xff\xfe: no table\n\n 1: 2\n"[..]),
            Clients::None
        );
    }
}
