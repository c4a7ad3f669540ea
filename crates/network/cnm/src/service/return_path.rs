//! Decides when a task's own routes keep its answers from the routing mesh's clients. It does no I/O, and is handed the time.

use std::collections::BTreeMap;
use std::time::Duration;

use netstate::{OutsideRoute, OutsideRoutes};
use tokio::time::Instant;

/// How long a default route may be missing. Scripts and DHCP clients delete it before they add it again.
const GRACE: Duration = Duration::from_secs(1);

/// The way of a task's answers to outside clients, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReturnPath {
    Intact,
    Missing,
    Diverted,
}

impl ReturnPath {
    /// `link` is where the answers of that address family have to leave.
    pub fn of(outside: &OutsideRoutes, link: &str, v6: bool) -> Self {
        let is_of_family = |route: &&OutsideRoute| route.dst.addr().is_ipv6() == v6;
        let mut routes = Vec::from_iter(outside.routes.iter().filter(is_of_family));
        routes.sort_by_key(|route| (route.dst, route.rank));
        routes.dedup_by_key(|route| route.dst);
        // A rule may lead the answers to some clients elsewhere, so any rule counts.
        if outside.has_foreign_rules || routes.iter().any(|r| r.link.as_deref() != Some(link)) {
            Self::Diverted
        } else if routes.iter().any(|route| route.dst.prefix_len() == 0) {
            Self::Intact
        } else {
            Self::Missing
        }
    }
}

#[derive(Default)]
pub(crate) struct ReturnPaths {
    /// When each task without a default route has to have one again.
    deadlines: BTreeMap<String, Instant>,
}

impl ReturnPaths {
    /// Takes the paths of all tasks that are watched, and returns the tasks whose answers are lost.
    pub fn handle_input(&mut self, now: Instant, paths: Vec<(String, ReturnPath)>) -> Vec<String> {
        let previous = std::mem::take(&mut self.deadlines);
        let mut lost = Vec::new();
        for (task, path) in paths {
            let deadline = previous.get(&task).copied().unwrap_or(now + GRACE);
            match path {
                ReturnPath::Intact => {}
                ReturnPath::Missing if now < deadline => {
                    drop(self.deadlines.insert(task, deadline))
                }
                ReturnPath::Missing | ReturnPath::Diverted => lost.push(task),
            }
        }
        lost
    }

    /// When to read the paths again, even if nothing has changed.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::ReturnPath::{Diverted, Intact, Missing};
    use super::*;

    /// Each route is `DESTINATION LINK METRIC`, where the link `-` drops packets.
    fn routes(text: &str) -> OutsideRoutes {
        let route = |line: &str| {
            let [dst, link, metric] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}");
            };
            OutsideRoute {
                dst: dst.parse().unwrap(),
                link: (link != "-").then(|| link.into()),
                rank: (metric.parse().unwrap(), 0),
            }
        };
        OutsideRoutes {
            routes: text.split_terminator(", ").map(route).collect(),
            has_foreign_rules: false,
        }
    }

    #[test]
    fn the_routes_that_the_kernel_takes_decide() {
        for (text, path) in [
            ("0.0.0.0/0 eth1 0", Intact),
            ("0.0.0.0/0 tun0 50, 0.0.0.0/0 eth1 0", Intact),
            ("0.0.0.0/0 eth1 0, 0.0.0.0/0 tun0 0", Intact),
            ("0.0.0.0/0 eth1 0, ::/0 tun0 1", Intact),
            ("", Missing),
            ("::/0 eth1 0", Missing),
            ("0.0.0.0/0 tun0 0, 0.0.0.0/0 eth1 0", Diverted),
            ("0.0.0.0/0 eth1 0, 128.0.0.0/1 tun0 9", Diverted),
            ("0.0.0.0/0 - 0", Diverted),
        ] {
            assert_eq!(ReturnPath::of(&routes(text), "eth1", false), path, "{text}");
        }
        let mut outside = routes("::/0 eth1 0");
        assert_eq!(ReturnPath::of(&outside, "eth1", true), Intact);
        outside.has_foreign_rules = true;
        assert_eq!(ReturnPath::of(&outside, "eth1", true), Diverted);
    }

    #[test]
    fn only_a_missing_route_gets_time_to_return() {
        let start = Instant::now();
        let mut paths = ReturnPaths::default();
        let mut tell = |after: Duration, path| {
            let lost = paths.handle_input(start + after, vec![("task".into(), path)]);
            (lost.len(), paths.poll_timeout().map(|at| at - start))
        };
        assert_eq!(tell(Duration::ZERO, Missing), (0, Some(GRACE)));
        assert_eq!(tell(GRACE / 2, Missing), (0, Some(GRACE)));
        assert_eq!(tell(GRACE, Intact), (0, None));
        assert_eq!(tell(GRACE * 2, Missing), (0, Some(GRACE * 3)));
        assert_eq!(tell(GRACE * 3, Missing), (1, None));
        assert_eq!(tell(GRACE * 4, Diverted), (1, None));
    }
}
