//! Measures the path MTU to each node with echo requests that must not be fragmented. Has no I/O and no clock of its own.
//!
//! A measurement begins with a request of full size: often for paths that carry traffic, rarely for the others. If there is no
//! reply, the prober searches for the longest size that gets one: it tries the MTU that a router reports or, if none does, halves
//! the interval. If a node answers no size at all, it may just not answer pings: its last known path MTU stays.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::tunnels::PathChange;

/// Requests of one size without a reply before that size counts as too long, and the time to wait for each reply.
const TRIES: u8 = 3;
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Sizes that every path is assumed to carry.
const MIN_MTU: u32 = 576;
const MIN_MTU_V6: u32 = 1280;
/// Time between two measurements of a path that carries traffic or is limited, and between those of any two such paths.
pub(crate) const PERIOD: Duration = Duration::from_secs(15);
const BUSY_GAP: Duration = Duration::from_millis(50);
/// The number of other paths that are measured in one period, on average.
const QUIET_PER_PERIOD: u32 = 3;
/// With up to `FEW_PATHS`, a new node is measured within this time.
const FIRST_PERIOD: Duration = Duration::from_secs(1);
const FEW_PATHS: usize = 8;

/// An echo request to send. `size` includes the IP header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EchoRequest {
    pub node: IpAddr,
    pub sequence: u16,
    pub size: u32,
}

#[derive(Debug)]
pub(crate) struct Prober {
    /// Spreads the measurements of different hosts over time.
    seed: u64,
    period: Duration,
    paths: BTreeMap<IpAddr, Path>,
    /// The paths in the order of their deadlines.
    deadlines: Deadlines,
    /// When the last measurement starts that was brought forward.
    last_busy: Option<Instant>,
    last_sequence: u16,
    requests: VecDeque<EchoRequest>,
    results: VecDeque<PathChange>,
}

#[derive(Debug)]
struct Path {
    /// The longest packet that this host's networks want to send to the node.
    full: u32,
    /// The result of the last measurement.
    mtu: Option<u32>,
    /// When the last one ended, with or without a result.
    measured: Option<Instant>,
    /// When the next measurement starts or, during one, when to stop waiting for a reply.
    deadline: Instant,
    search: Option<Search>,
}

type Deadlines = BTreeSet<(Instant, IpAddr)>;

impl Path {
    fn set_deadline(&mut self, all: &mut Deadlines, node: IpAddr, at: Instant) {
        all.remove(&(self.deadline, node));
        all.insert((at, node));
        self.deadline = at;
    }
}

/// A measurement: the path MTU is at least `passed` and less than `failed`.
#[derive(Debug)]
struct Search {
    sequence: u16,
    size: u32,
    tries: u8,
    passed: u32,
    failed: u32,
    /// A router reported its MTU.
    reported: bool,
    /// Full size is being tried a second time: the first requests may have been lost for another reason.
    rechecking: bool,
}

impl Prober {
    pub fn new(seed: u64, period: Duration) -> Self {
        Self {
            seed,
            period,
            paths: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last_busy: None,
            last_sequence: 0,
            requests: VecDeque::new(),
            results: VecDeque::new(),
        }
    }

    /// Sets the nodes to measure, and the longest packet that this host's networks want to send to each.
    pub fn set_nodes(&mut self, now: Instant, nodes: &BTreeMap<IpAddr, u32>) {
        for (node, path) in self
            .paths
            .extract_if(.., |node, _| !nodes.contains_key(node))
        {
            self.deadlines.remove(&(path.deadline, node));
        }
        let period = if nodes.len() <= FEW_PATHS {
            FIRST_PERIOD
        } else {
            quiet_period(self.period, nodes.len())
        };
        for (node, full) in nodes {
            if self.paths.get(node).is_some_and(|path| path.full == *full) {
                continue;
            }
            let start = now + self.random_part(period, node);
            let path = self.paths.entry(*node).or_insert(Path {
                full: *full,
                mtu: None,
                measured: None,
                deadline: start,
                search: None,
            });
            (path.full, path.search, path.measured) = (*full, None, None);
            path.set_deadline(&mut self.deadlines, *node, start);
        }
    }

    /// Brings the measurements of paths forward that carry traffic. So it does for limited ones: the kernel forgets their MTU.
    pub fn set_busy(&mut self, now: Instant, is_busy: impl Fn(&IpAddr) -> bool) {
        for (node, path) in &mut self.paths {
            let is_limited = path.mtu.is_some_and(|mtu| mtu < path.full);
            let is_due =
                path.search.is_none() && path.measured.is_none_or(|at| at + self.period <= now);
            let start = self.last_busy.map_or(now, |last| now.max(last + BUSY_GAP));
            if is_due && start < path.deadline && (is_limited || is_busy(node)) {
                path.set_deadline(&mut self.deadlines, *node, start);
                self.last_busy = Some(start);
            }
        }
    }

    /// Returns the nodes that packets of full size do not reach, with their path MTU.
    pub fn limited_paths(&self) -> impl Iterator<Item = (IpAddr, u32)> {
        let limited = |(node, path): (&IpAddr, &Path)| {
            let mtu = path.mtu.filter(|mtu| *mtu < path.full);
            Some((*node, mtu?))
        };
        self.paths.iter().filter_map(limited)
    }

    /// Returns the next result. Each finished measurement has one, even if it is the same as before.
    pub fn poll_result(&mut self) -> Option<PathChange> {
        self.results.pop_front()
    }

    pub fn poll_transmit(&mut self) -> Option<EchoRequest> {
        self.requests.pop_front()
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        let due = self.deadlines.iter().take_while(|(at, _)| *at <= now);
        let due: Vec<IpAddr> = due.map(|(_, node)| *node).collect();
        for node in due {
            let Some(path) = self.paths.get_mut(&node) else {
                continue;
            };
            match &mut path.search {
                None => {
                    let full = path.full;
                    path.search = Some(Search {
                        sequence: 0,
                        size: full,
                        tries: 0,
                        passed: 0,
                        failed: full + 1,
                        reported: false,
                        rechecking: false,
                    });
                    self.try_size(now, node, full);
                }
                Some(search) if search.tries < TRIES => {
                    search.tries += 1;
                    let (sequence, size) = (search.sequence, search.size);
                    path.set_deadline(&mut self.deadlines, node, now + REPLY_TIMEOUT);
                    self.requests.push_back(EchoRequest {
                        node,
                        sequence,
                        size,
                    });
                }
                Some(search) => {
                    search.failed = search.size;
                    self.continue_search(now, node);
                }
            }
        }
    }

    /// Handles a reply to any of the requests of the current size.
    pub fn handle_reply(&mut self, now: Instant, node: IpAddr, sequence: u16) {
        if let Some(search) = self.search(node, sequence) {
            search.passed = search.size;
            self.continue_search(now, node);
        }
    }

    /// Handles a router's report of its MTU. It is tried next: it may be wrong, and a later link may have a smaller one.
    pub fn handle_too_big(&mut self, now: Instant, node: IpAddr, sequence: u16, mtu: u32) {
        let min = min_mtu(node);
        let Some(search) = self.search(node, sequence) else {
            return;
        };
        if (min.max(search.passed + 1)..search.size).contains(&mtu) {
            (search.failed, search.reported) = (mtu + 1, true);
            self.try_size(now, node, mtu);
        }
    }

    /// Handles a request that this host itself cannot send because it is too long.
    pub fn handle_refused(&mut self, now: Instant, request: EchoRequest) {
        if let Some(search) = self.search(request.node, request.sequence) {
            search.failed = search.size;
            self.continue_search(now, request.node);
        }
    }

    /// Returns the search whose current size has this sequence number.
    fn search(&mut self, node: IpAddr, sequence: u16) -> Option<&mut Search> {
        let search = self.paths.get_mut(&node)?.search.as_mut()?;
        (search.sequence == sequence).then_some(search)
    }

    /// Tries the next size or ends the measurement, after a size has passed or failed.
    fn continue_search(&mut self, now: Instant, node: IpAddr) {
        let min = min_mtu(node);
        let Some(path) = self.paths.get_mut(&node) else {
            return;
        };
        let Some(search) = &mut path.search else {
            return;
        };
        let (passed, failed) = (search.passed, search.failed);
        let next = if passed == path.full {
            None
        } else if passed == 0 {
            let former = path.mtu.filter(|mtu| (min..failed).contains(mtu));
            if search.size <= min {
                // No size has passed: keep the last known path MTU.
                self.schedule_next(now, node);
                return;
            }
            Some(former.unwrap_or(min))
        } else if search.rechecking {
            None
        } else if failed - passed > 1 {
            Some(passed + (failed - passed) / 2)
        } else if search.reported {
            None
        } else {
            search.rechecking = true;
            Some(path.full)
        };
        match next {
            Some(size) => self.try_size(now, node, size),
            None => {
                let (full, mtu) = (path.full, passed);
                let former = path.mtu.replace(mtu).unwrap_or(full);
                self.results.push_back(PathChange {
                    node,
                    full,
                    mtu,
                    former,
                });
                self.schedule_next(now, node);
            }
        }
    }

    fn try_size(&mut self, now: Instant, node: IpAddr, size: u32) {
        self.last_sequence = self.last_sequence.wrapping_add(1).max(1);
        let sequence = self.last_sequence;
        if let Some(path) = self.paths.get_mut(&node)
            && let Some(search) = &mut path.search
        {
            (search.sequence, search.size, search.tries) = (sequence, size, 1);
            path.set_deadline(&mut self.deadlines, node, now + REPLY_TIMEOUT);
            self.requests.push_back(EchoRequest {
                node,
                sequence,
                size,
            });
        }
    }

    /// Ends a measurement and schedules the next one, after 90 to 110 % of the period.
    fn schedule_next(&mut self, now: Instant, node: IpAddr) {
        let period = quiet_period(self.period, self.paths.len());
        let jitter = self.random_part(period.mul_f64(0.2), &(node, self.last_sequence));
        if let Some(path) = self.paths.get_mut(&node) {
            (path.search, path.measured) = (None, Some(now));
            path.set_deadline(
                &mut self.deadlines,
                node,
                now + period.mul_f64(0.9) + jitter,
            );
        }
    }

    /// Returns a part of `time` that is random, but always the same for the same seed and key.
    fn random_part(&self, time: Duration, key: &impl Hash) -> Duration {
        let mut hasher = DefaultHasher::new();
        (self.seed, key).hash(&mut hasher);
        time.mul_f64((hasher.finish() % 1000) as f64 / 1000.0)
    }
}

fn quiet_period(period: Duration, paths: usize) -> Duration {
    period.max(period / QUIET_PER_PERIOD * paths as u32)
}

fn min_mtu(node: IpAddr) -> u32 {
    match node {
        IpAddr::V4(_) => MIN_MTU,
        IpAddr::V6(_) => MIN_MTU_V6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A prober and a simulated path to one node.
    struct Simulation {
        prober: Prober,
        now: Instant,
        /// The path's MTU; 0 if the node does not answer.
        mtu: u32,
        /// Routers report their MTU.
        routers_report: bool,
        /// Number of requests to lose next.
        lose: usize,
        sent: usize,
    }

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    impl Simulation {
        fn new(mtu: u32, routers_report: bool) -> Self {
            let mut prober = Prober::new(1, PERIOD);
            let now = Instant::now();
            prober.set_nodes(now, &[(NODE, 1500)].into());
            Self {
                prober,
                now,
                mtu,
                routers_report,
                lose: 0,
                sent: 0,
            }
        }

        /// Simulates a period of time. Returns the measured path MTU and the number of requests sent.
        fn run(&mut self, time: Duration) -> (Option<u32>, usize) {
            let end = self.now + time;
            self.sent = 0;
            while let Some(at) = self.prober.poll_timeout().filter(|at| *at <= end) {
                self.now = self.now.max(at);
                self.prober.handle_timeout(self.now);
                while let Some(request) = self.prober.poll_transmit() {
                    self.sent += 1;
                    let (now, node, sequence) = (self.now, request.node, request.sequence);
                    if self.lose > 0 {
                        self.lose -= 1;
                    } else if request.size <= self.mtu {
                        self.prober.handle_reply(now, node, sequence);
                    } else if self.routers_report {
                        self.prober.handle_too_big(now, node, sequence, self.mtu);
                    }
                }
            }
            self.now = end;
            (self.prober.paths[&NODE].mtu, self.sent)
        }
    }

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn path_of_full_size_costs_one_request_per_period() {
        let mut path = Simulation::new(1500, true);
        let (mtu, sent) = path.run(MINUTE);
        assert_eq!(mtu, Some(1500));
        assert!((3..6).contains(&sent), "{sent}");
        let result = path.prober.poll_result().unwrap();
        assert_eq!((result.mtu, result.former), (1500, 1500));
    }

    #[test]
    fn smaller_path_mtu_is_measured_exactly() {
        for (mtu, reported) in [(1400, true), (1400, false), (1499, false), (577, false)] {
            let mut path = Simulation::new(mtu, reported);
            let (measured, sent) = path.run(Duration::from_secs(if reported { 13 } else { 30 }));
            assert_eq!(measured, Some(mtu));
            assert!(sent <= if reported { 2 } else { 40 }, "{sent}");
            // It stays the same, then grows, then shrinks.
            assert_eq!(path.run(MINUTE).0, Some(mtu));
            let limited: Vec<_> = path.prober.limited_paths().collect();
            assert_eq!(limited, [(NODE, mtu)]);
            let results = std::mem::take(&mut path.prober.results);
            assert!(
                results.len() >= 3 && results.iter().all(|r| r.mtu == mtu),
                "{results:?}"
            );
            path.mtu = 1500;
            assert_eq!(path.run(MINUTE).0, Some(1500));
            let mut results = path.prober.results.iter();
            assert!(results.any(|r| r.former == mtu && r.mtu == 1500));
            path.mtu = 1300;
            assert_eq!(path.run(MINUTE).0, Some(1300));
        }
    }

    #[test]
    fn node_that_does_not_answer_keeps_its_path_mtu() {
        let mut path = Simulation::new(0, false);
        assert_eq!(path.run(MINUTE).0, None);
        path.mtu = 1450;
        assert_eq!(path.run(MINUTE).0, Some(1450));
        path.mtu = 0;
        assert_eq!(path.run(MINUTE).0, Some(1450));
    }

    #[test]
    fn lost_requests_do_not_reduce_the_path_mtu() {
        for lose in 1..TRIES as usize * 2 {
            let mut path = Simulation::new(1500, false);
            path.lose = lose;
            assert_eq!(path.run(MINUTE / 4).0, Some(1500), "{lose} lost");
        }
    }

    #[test]
    fn reported_mtu_is_tried_only_if_plausible() {
        let mut path = Simulation::new(1500, false);
        path.lose = 1;
        path.run(FIRST_PERIOD);
        let sequence = path.prober.last_sequence;
        let mut requests_after = |sequence, mtu| {
            path.prober.handle_too_big(path.now, NODE, sequence, mtu);
            path.prober.requests.len()
        };
        let other_request = sequence.wrapping_sub(1);
        assert_eq!(requests_after(other_request, 1400), 0);
        assert_eq!(requests_after(sequence, 68), 0, "less than any path has");
        assert_eq!(requests_after(sequence, 1500), 0, "not less than was sent");
        assert_eq!(requests_after(sequence, 1400), 1);
    }

    #[test]
    fn paths_are_measured_at_a_bounded_rate_and_quiet_ones_rarely() {
        let address = |n: u32| IpAddr::from(std::net::Ipv4Addr::from(0x0a00_0000 + n));
        // The measurements in each second of ten minutes, if so many of a thousand paths carry traffic.
        let run = |busy: u32| {
            let mut prober = Prober::new(7, PERIOD);
            let start = Instant::now();
            prober.set_nodes(start, &(0..1000).map(|n| (address(n), 1500)).collect());
            let mut per_second = vec![0; 600];
            for (second, count) in (0..).zip(&mut per_second) {
                let now = start + Duration::from_secs(second);
                prober.set_busy(now, |node| *node < address(busy));
                while let Some(at) = prober
                    .poll_timeout()
                    .filter(|at| *at < now + Duration::from_secs(1))
                {
                    prober.handle_timeout(at);
                    while let Some(request) = prober.poll_transmit() {
                        *count += 1;
                        prober.handle_reply(at, request.node, request.sequence);
                    }
                }
            }
            per_second
        };
        let total = |busy| run(busy).iter().sum::<u32>();
        assert!((90..150).contains(&total(0)), "{}", total(0));
        assert!(
            (350..=400).contains(&(total(10) - total(0))),
            "{}",
            total(10)
        );
        let all = run(1000);
        assert!(all.iter().all(|count| (15..25).contains(count)), "{all:?}");
    }
}
