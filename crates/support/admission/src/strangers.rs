//! Connections of peers that have not authenticated. They are short, and may be closed early.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::limit::Limit;
use crate::source::{Counts, Source};
use crate::throttle::Throttle;

/// How long a connection may exceed its source's limit. Many nodes behind one NAT connect at once,
/// and have authenticated by then.
const BURST: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Strangers(Arc<Inner>);

struct Inner {
    limit: Limit,
    open: Mutex<Open>,
    warning: Throttle,
}

#[derive(Default)]
struct Open {
    /// By number, so the oldest is first.
    connections: BTreeMap<u64, (Source, CancellationToken)>,
    counts: Counts,
    last_number: u64,
}

/// A connection's place among the open ones.
struct Place {
    strangers: Strangers,
    number: u64,
}

impl Strangers {
    /// The total is at most an eighth of the files that the process may open.
    pub fn new(limit: Limit) -> Self {
        Self(Arc::new(Inner {
            limit: limit.within_open_files(8),
            open: Mutex::default(),
            warning: Throttle::new(),
        }))
    }

    /// Counts a connection from now on, and runs `work`, which owns it. Drops `work` and fails
    ///
    /// * after `timeout`;
    /// * if it is older than a second, and the oldest of a source that has more than it may;
    /// * when the total is exceeded, if this is the oldest connection of the source with the most.
    pub fn run<F: Future>(
        &self,
        source: Source,
        timeout: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> + use<F> {
        let (place, evicted) = self.enter(source);
        async move {
            let watched = async {
                sleep(BURST.min(timeout)).await;
                place.check_source();
                sleep(timeout.saturating_sub(BURST)).await;
            };
            tokio::select! {
                biased;
                () = evicted.cancelled() => Err(io::Error::other("too many connections")),
                done = work => Ok(done),
                () = watched => Err(io::ErrorKind::TimedOut.into()),
            }
        }
    }

    fn enter(&self, source: Source) -> (Place, CancellationToken) {
        let evicted = CancellationToken::new();
        let mut open = self.open();
        open.last_number += 1;
        let number = open.last_number;
        open.counts.add(&source);
        open.connections.insert(number, (source, evicted.clone()));
        if open.counts.total > self.0.limit.total
            && let Some(victim) = open.victim()
        {
            self.evict(&mut open, victim);
        }
        let strangers = self.clone();
        (Place { strangers, number }, evicted)
    }

    fn evict(&self, open: &mut Open, number: u64) {
        let Some((source, evicted)) = open.remove(number) else {
            return;
        };
        evicted.cancel();
        if self.0.warning.is_due() {
            let listener = self.0.limit.name;
            tracing::warn!(listener, %source, "too many connections: closing the oldest");
        }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.0.open.lock()
    }
}

impl Open {
    /// Returns the oldest connection of the largest source in the largest group.
    fn victim(&self) -> Option<u64> {
        let counts = &self.counts;
        let ranks = self.connections.iter().map(|(number, (source, _))| {
            let (group, own) = (counts.of_group(source), counts.of_source(source));
            (group, own, Reverse(*number))
        });
        ranks.max().map(|(_, _, Reverse(number))| number)
    }

    fn remove(&mut self, number: u64) -> Option<(Source, CancellationToken)> {
        let connection = self.connections.remove(&number)?;
        self.counts.remove(&connection.0);
        Some(connection)
    }
}

impl Place {
    /// Evicts the oldest connections of this one's source, up to this one, while it has too many.
    fn check_source(&self) {
        let mut open = self.strangers.open();
        let Some((source, _)) = open.connections.get(&self.number) else {
            return;
        };
        let count = open.counts.of_source(source);
        let excess = count.saturating_sub(self.strangers.0.limit.per_source);
        let older = open.connections.range(..=self.number);
        let own = older.filter(|(_, (other, _))| other == source);
        let victims: Vec<u64> = own.map(|(number, _)| *number).take(excess).collect();
        for number in victims {
            self.strangers.evict(&mut open, number);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.strangers.open().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::task::JoinHandle;

    use super::*;
    use crate::source::at;

    type Connection = JoinHandle<io::Result<()>>;

    fn strangers(per_source: usize, total: usize) -> Strangers {
        Strangers::new(Limit {
            name: "test",
            per_source,
            total,
        })
    }

    fn silent(strangers: &Strangers, from: &str) -> Connection {
        tokio::spawn(strangers.run(at(from), Duration::from_secs(60), pending()))
    }

    async fn count_open(connections: &[Connection]) -> usize {
        sleep(Duration::from_millis(50)).await;
        connections.iter().filter(|c| !c.is_finished()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn source_exceeds_its_limit_only_for_a_second() {
        let strangers = strangers(3, 20);
        let burst: Vec<_> = (0..10).map(|_| silent(&strangers, "10.0.0.1")).collect();
        let lan: Vec<_> = (0..10)
            .map(|n| silent(&strangers, &format!("fd00::{n}")))
            .collect();
        assert_eq!(count_open(&burst).await, 10);
        sleep(BURST).await;
        assert_eq!(count_open(&burst).await, 3);
        assert_eq!(count_open(&lan).await, 10);
        let newest = [silent(&strangers, "10.0.0.1")];
        sleep(BURST).await;
        assert_eq!(
            (count_open(&burst).await, count_open(&newest).await),
            (2, 1)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn flood_from_one_address_or_prefix_evicts_only_its_own() {
        for address in [|_| "10.0.0.1".to_owned(), |n: u32| format!("fd00::{n}")] {
            let strangers = strangers(4, 8);
            let mut others = vec![silent(&strangers, "10.0.0.2")];
            let flood: Vec<_> = (0..100).map(|n| silent(&strangers, &address(n))).collect();
            others.push(silent(&strangers, "fd00:1::1"));
            assert_eq!(count_open(&others).await, 2);
            assert_eq!(count_open(&flood[..94]).await, 0);
            assert_eq!(count_open(&flood[94..]).await, 6);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn newcomer_is_served_when_full_and_time_is_limited() {
        let strangers = strangers(1, 4);
        let full: Vec<_> = (0..4)
            .map(|n| silent(&strangers, &format!("10.0.0.{n}")))
            .collect();
        let short = Duration::from_millis(20);
        let served = strangers.run(at("10.0.0.9"), short, async { 7 }).await;
        assert_eq!(served.unwrap(), 7);
        let late = strangers.run(at("10.0.0.9"), short, pending::<()>()).await;
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(count_open(&full[1..]).await, 3);
        assert_eq!(strangers.open().counts.total, 3);
    }
}
