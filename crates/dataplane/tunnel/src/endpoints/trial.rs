//! Compares the paths to a peer by what they carry, while containers send to it.
//!
//! In a trial, each path gets a burst of long probes. Its cost is the time until the last answer, which shows both its round trip
//! and its bandwidth, and half as much again for each lost probe. A direct path that costs over twice as much as another, two times
//! in a row, is poor. It comes after the others until it costs at most one and a half times as much.

use std::time::{Duration, Instant};

use super::lazy::Surroundings;
use super::{Paths, Rank, Route, Train, Trial, Verdict};

/// The probes on each path. They exceed the burst that a rate limiter usually lets pass.
pub const TRAIN: u32 = 24;
const MAX_PATHS: usize = 4;
/// Part of each cost, so that jitter decides nothing.
const BASE_COST: Duration = Duration::from_millis(15);
const TIMEOUT: Duration = Duration::from_millis(1500);
const EVERY: Duration = Duration::from_secs(60);
/// The least pause between two trials.
const PAUSE: Duration = Duration::from_secs(1);
const POOR_FOR: Duration = Duration::from_secs(300);
/// Above so many bytes a second, a trial would measure the queue of the users' own packets, and the path is good enough.
const LOADED: f64 = 1e6;
const STRIKES: u8 = 2;

impl Train {
    fn cost(&self) -> Duration {
        (self.took + BASE_COST) * (2 + TRAIN - self.answers) / 2
    }
}

impl Verdict {
    pub fn is_poor(&self, now: Instant) -> bool {
        self.strikes == STRIKES && self.tried.is_some_and(|at| now < at + POOR_FOR)
    }

    fn is_due(&self, now: Instant) -> bool {
        (1..STRIKES).contains(&self.strikes) || self.tried.is_none_or(|at| now >= at + EVERY)
    }
}

impl Paths {
    pub fn has_poor_path(&self, now: Instant) -> bool {
        self.paths.values().any(|path| path.verdict.is_poor(now))
    }

    /// Whether the path in use would be poor beside a flawless one with this round trip.
    pub fn could_lose_to(&self, round_trip: Duration) -> bool {
        let current = self.current.and_then(|route| self.paths.get(&route));
        current.is_some_and(|path| path.verdict.cost > 2 * (round_trip + BASE_COST))
    }

    /// Ends a trial, or begins one. Returns its number and the routes to send trains on.
    pub fn poll_trial(
        &mut self,
        now: Instant,
        around: &Surroundings,
        bytes: u64,
    ) -> Option<(u8, Vec<Route>)> {
        let (since, former) = *self.trial.counted.get_or_insert((now, bytes));
        if now >= since + PAUSE {
            self.trial.is_loaded =
                bytes.saturating_sub(former) as f64 > LOADED * (now - since).as_secs_f64();
            self.trial.counted = Some((now, bytes));
        }
        let age = self.trial.began.map_or(Duration::MAX, |began| now - began);
        if !self.trial.trains.is_empty() {
            if age >= TIMEOUT || self.trial.trains.iter().all(|train| train.answers == TRAIN) {
                self.judge(now, around);
            }
            return None;
        }
        // A relay's link carries the packets of others, and only a trial shows whether its narrow path has recovered.
        let is_in_use = self.demand.carried.is_some_and(|at| now <= at + PAUSE)
            || (self.demand.needs_link(now) && self.has_narrow_path(now));
        if age < PAUSE || self.trial.is_loaded || !is_in_use {
            return None;
        }
        let routes = self.routes_to_try(now, around)?;
        for route in &routes {
            // Packets move only to a path that has just answered a ping.
            let path = self.entry(*route);
            path.tries = path.tries.max(1);
        }
        self.trial = Trial {
            number: self.trial.number.wrapping_add(1),
            began: Some(now),
            trains: routes
                .iter()
                .map(|&route| Train {
                    route,
                    answers: 0,
                    took: TIMEOUT,
                })
                .collect(),
            ..self.trial
        };
        Some((self.trial.number, routes))
    }

    /// Relays serve many pairs, so they take part only where they could win.
    fn routes_to_try(&self, now: Instant, around: &Surroundings) -> Option<Vec<Route>> {
        let current = self.current?;
        let worst = if self.could_lose_to(around.round_trip) {
            Rank::Relayed
        } else {
            Rank::Direct
        };
        let mut paths = Vec::from_iter(&self.paths);
        paths.retain(|(route, path)| {
            path.is_responsive(now) && (**route == current || path.rank(**route) <= worst)
        });
        let has_direct = paths
            .iter()
            .any(|(route, path)| path.rank(**route) <= Rank::Direct);
        if !has_direct || !paths.iter().any(|(_, path)| path.verdict.is_due(now)) {
            return None;
        }
        paths.sort_by_key(|(route, path)| {
            (
                **route != current,
                !path.verdict.is_due(now),
                path.verdict.cost,
            )
        });
        Some(
            paths
                .iter()
                .take(MAX_PATHS)
                .map(|(route, _)| **route)
                .collect(),
        )
    }

    pub fn handle_train_answer(&mut self, now: Instant, trial: u8, path: u8) {
        if trial == self.trial.number
            && let Some(began) = self.trial.began
            && let Some(train) = self.trial.trains.get_mut(usize::from(path.wrapping_sub(1)))
        {
            train.answers = TRAIN.min(train.answers + 1);
            train.took = now - began;
        }
    }

    fn judge(&mut self, now: Instant, around: &Surroundings) {
        let trains = std::mem::take(&mut self.trial.trains);
        let least = trains.iter().map(Train::cost).min().unwrap_or_default();
        for train in trains {
            let Some(path) = self.paths.get_mut(&train.route) else {
                continue;
            };
            path.handle_train(now, train.answers);
            let limit = if path.verdict.strikes == STRIKES {
                least * 3 / 2
            } else {
                least * 2
            };
            let has_lost = train.cost() > limit && path.rank(train.route) <= Rank::Direct;
            path.verdict = Verdict {
                tried: Some(now),
                cost: train.cost(),
                strikes: if has_lost {
                    STRIKES.min(path.verdict.strikes + 1)
                } else {
                    0
                },
            };
        }
        self.choose(now);
        if self.could_lose_to(around.round_trip) {
            // One of them may be the peer itself. A relay that answers causes the next trial.
            for home in around.homes.iter().take(2) {
                let path = self.entry(Route::Via(*home));
                path.tries = path.tries.max(1);
            }
        }
    }
}
