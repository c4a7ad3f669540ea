//! Forwards queries to upstreams over UDP. Knows neither sockets nor a clock: datagrams and the time go in, datagrams come
//! out.
//!
//! Several clients' queries with the same question share one upstream query. This saves traffic, and it protects against
//! loops: if an upstream sends a query back to us, it joins the upstream query that caused it, and both end together.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::attempts::Attempts;
use crate::cache::Cache;
use crate::upstream::Upstream;
use crate::view::View;
use crate::wire::{self, Query};

/// Maximum number of queries that one sandbox has waiting. Docker has the same limit and answers REFUSED beyond it.
const MAX_WAITING: usize = 1024;

/// A datagram to an upstream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Transmit {
    pub upstream: Upstream,
    pub bytes: Vec<u8>,
}

/// A response to a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Reply<C> {
    pub client: C,
    pub bytes: Vec<u8>,
}

pub(crate) struct Forwarder<C> {
    rng: StdRng,
    /// By the id that upstreams see.
    upstream_queries: BTreeMap<u16, UpstreamQuery>,
    by_question: BTreeMap<Vec<u8>, u16>,
    timers: BTreeSet<(Instant, u16)>,
    /// By number, in order of arrival.
    client_queries: BTreeMap<u64, ClientQuery<C>>,
    by_client: BTreeMap<C, BTreeSet<u64>>,
    arrivals: u64,
    transmits: VecDeque<Transmit>,
    replies: VecDeque<Reply<C>>,
}

/// A query that was sent to upstreams.
struct UpstreamQuery {
    query: Vec<u8>,
    upstreams: Vec<Upstream>,
    /// The cache of the view for which the query is sent.
    cache: Arc<Cache>,
    /// Whether the reply may be cached and given to other clients.
    shared: bool,
    attempts: Attempts,
    timer: Instant,
    /// Numbers of the client queries that this one will answer.
    client_queries: Vec<u64>,
}

impl UpstreamQuery {
    fn question(&self) -> &[u8] {
        &self.query[2..]
    }

    fn waits_for(&self, upstream: Upstream) -> bool {
        let current = self.attempts.current();
        current.is_some_and(|index| self.upstreams[index] == upstream)
    }
}

/// A client's query that waits for an answer.
struct ClientQuery<C> {
    client: C,
    query: Box<[u8]>,
    /// The id of the upstream query that will answer it.
    upstream_query: u16,
}

impl<C: Copy + Ord> Forwarder<C> {
    pub fn new(rng: StdRng) -> Self {
        Self {
            rng,
            upstream_queries: BTreeMap::new(),
            by_question: BTreeMap::new(),
            timers: BTreeSet::new(),
            client_queries: BTreeMap::new(),
            by_client: BTreeMap::new(),
            arrivals: 0,
            transmits: VecDeque::new(),
            replies: VecDeque::new(),
        }
    }

    /// Handles a query for an unknown name. `question` and `shared` are the results of [`Query::write_forwarded`].
    pub fn handle_query(
        &mut self,
        now: Instant,
        client: C,
        query: &Query<'_>,
        (question, shared): (&[u8], bool),
        view: &View,
    ) {
        let id = match self.find_identical(question, view) {
            Some(id) if self.is_retransmission(id, client, query) => return,
            Some(id) => id,
            None => self.start_upstream_query(now, question, shared, view),
        };
        self.arrivals += 1;
        let client_query = ClientQuery {
            client,
            query: query.bytes.into(),
            upstream_query: id,
        };
        self.client_queries.insert(self.arrivals, client_query);
        self.by_client
            .entry(client)
            .or_default()
            .insert(self.arrivals);
        if let Some(upstream_query) = self.upstream_queries.get_mut(&id) {
            upstream_query.client_queries.push(self.arrivals);
        }
        if self.client_queries.len() > MAX_WAITING {
            self.drop_oldest_of_busiest_client();
        }
        self.send_next(now, id);
    }

    /// Handles a datagram from an upstream. It is ignored unless it answers a query that waits for this upstream.
    pub fn handle_reply(&mut self, now: Instant, upstream: Upstream, reply: &[u8]) {
        let Some(id) = reply.first_chunk().map(|id| u16::from_be_bytes(*id)) else {
            return;
        };
        let Some(query) = self.upstream_queries.get_mut(&id) else {
            return;
        };
        if !query.waits_for(upstream) || !wire::is_reply_to(&query.query, reply) {
            return;
        }
        if wire::is_failure(reply) {
            query.attempts.handle_failure(now);
            self.send_next(now, id);
            return;
        }
        // A later server's answer holds only until the first one works again.
        if query.shared && query.attempts.current() == Some(0) {
            query.cache.insert(now, query.question(), reply);
        }
        self.finish(id, |query| {
            let mut out = Vec::with_capacity(reply.len());
            wire::write_reply(reply, query, query.udp_limit(), &mut out);
            out
        });
    }

    /// An upstream is unreachable: sends the queries that wait for it to the next one.
    pub fn handle_unreachable(&mut self, now: Instant, upstream: Upstream) {
        let mut affected = Vec::new();
        for (id, query) in &mut self.upstream_queries {
            if query.waits_for(upstream) {
                query.attempts.handle_failure(now);
                affected.push(*id);
            }
        }
        for id in affected {
            self.send_next(now, id);
        }
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some((at, id)) = self.timers.first().copied()
            && at <= now
        {
            self.send_next(now, id);
        }
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<Reply<C>> {
        self.replies.pop_front()
    }

    /// Finds an upstream query with the same question. One of an outdated view does not count.
    fn find_identical(&self, question: &[u8], view: &View) -> Option<u16> {
        let id = *self.by_question.get(question)?;
        let query = self.upstream_queries.get(&id)?;
        Arc::ptr_eq(&query.cache, &view.cache).then_some(id)
    }

    /// Whether the client has sent the same query before and still waits for the answer.
    fn is_retransmission(&self, id: u16, client: C, query: &Query<'_>) -> bool {
        self.upstream_queries
            .get(&id)
            .is_some_and(|upstream_query| {
                let numbers = upstream_query.client_queries.iter();
                let mut waiting = numbers.filter_map(|n| self.client_queries.get(n));
                waiting.any(|waiting| waiting.client == client && *waiting.query == *query.bytes)
            })
    }

    fn start_upstream_query(
        &mut self,
        now: Instant,
        question: &[u8],
        shared: bool,
        view: &View,
    ) -> u16 {
        // This ends soon: at most MAX_WAITING of 65,536 ids are taken.
        let id = loop {
            let id: u16 = self.rng.random();
            if !self.upstream_queries.contains_key(&id) {
                break id;
            }
        };
        let query = [&id.to_be_bytes(), question].concat();
        let upstreams = view.usable_upstreams();
        let upstream_query = UpstreamQuery {
            query,
            attempts: Attempts::new(now, upstreams.len(), view.timeout()),
            upstreams,
            cache: view.cache.clone(),
            shared,
            timer: now,
            client_queries: Vec::new(),
        };
        self.upstream_queries.insert(id, upstream_query);
        self.by_question.insert(question.to_vec(), id);
        self.timers.insert((now, id));
        id
    }

    /// Sends the query to the upstream that is due, or answers the clients with SERVFAIL if all have failed.
    fn send_next(&mut self, now: Instant, id: u16) {
        let Some(query) = self.upstream_queries.get_mut(&id) else {
            return;
        };
        if let Some(index) = query.attempts.poll_transmit(now) {
            self.transmits.push_back(Transmit {
                upstream: query.upstreams[index],
                bytes: query.query.clone(),
            });
        }
        if query.attempts.current().is_none() {
            self.finish(id, |query| wire::servfail(query.bytes));
            return;
        }
        self.timers.remove(&(query.timer, id));
        query.timer = query.attempts.poll_timeout();
        self.timers.insert((query.timer, id));
    }

    /// Ends an upstream query and answers all clients that wait for it.
    fn finish(&mut self, id: u16, answer: impl Fn(&Query<'_>) -> Vec<u8>) {
        for number in self.remove_upstream_query(id) {
            // Parsing cannot fail: the query was parsed when it arrived.
            if let Some(ClientQuery { client, query, .. }) = self.remove_client_query(number)
                && let Ok(query) = Query::parse(&query)
            {
                let bytes = answer(&query);
                self.replies.push_back(Reply { client, bytes });
            }
        }
    }

    /// Drops the oldest query of the client that has the most, so that no client can crowd out the others.
    fn drop_oldest_of_busiest_client(&mut self) {
        let load = |own: &&BTreeSet<u64>| (own.len(), Reverse(own.first().copied()));
        let busiest = self.by_client.values().max_by_key(load);
        let Some(oldest) = busiest.and_then(|own| own.first().copied()) else {
            return;
        };
        let Some(dropped) = self.remove_client_query(oldest) else {
            return;
        };
        if let Some(query) = self.upstream_queries.get_mut(&dropped.upstream_query) {
            query.client_queries.retain(|number| *number != oldest);
            if query.client_queries.is_empty() {
                self.remove_upstream_query(dropped.upstream_query);
            }
        }
    }

    fn remove_client_query(&mut self, number: u64) -> Option<ClientQuery<C>> {
        let query = self.client_queries.remove(&number)?;
        if let Some(own) = self.by_client.get_mut(&query.client) {
            own.remove(&number);
            if own.is_empty() {
                self.by_client.remove(&query.client);
            }
        }
        Some(query)
    }

    /// Removes an upstream query and returns the numbers of the client queries that wait for it.
    fn remove_upstream_query(&mut self, id: u16) -> Vec<u64> {
        let Some(query) = self.upstream_queries.remove(&id) else {
            return Vec::new();
        };
        self.timers.remove(&(query.timer, id));
        // A newer upstream query, for another view, may have the same question.
        if self.by_question.get(query.question()) == Some(&id) {
            self.by_question.remove(query.question());
        }
        query.client_queries
    }
}

#[cfg(test)]
mod tests;
