//! Decides when a task's own routes keep its answers from the routing mesh's clients. It does no I/O, and is handed the time.

use std::collections::BTreeMap;
use std::time::Duration;

use netstate::{Exit, OutsideRoute, OutsideRoutes};
use tokio::time::Instant;

/// How long a path may be in doubt. Scripts and DHCP clients delete the default route before they add it again.
const GRACE: Duration = Duration::from_secs(1);

/// The way of a task's answers to outside clients, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReturnPath {
    Intact,
    /// A route is missing or drops packets, or a routing rule may lead some answers elsewhere.
    InDoubt,
    /// A route leads them to another link.
    Diverted,
}

impl ReturnPath {
    /// `link` is where the answers of that address family have to leave.
    pub fn of(outside: &OutsideRoutes, link: &str, v6: bool) -> Self {
        let is_of_family = |route: &&OutsideRoute| route.dst.addr().is_ipv6() == v6;
        let mut routes = Vec::from_iter(outside.routes.iter().filter(is_of_family));
        routes.sort_by_key(|route| (route.dst, route.rank));
        routes.dedup_by_key(|route| route.dst);
        let own = Exit::Link(link.to_owned());
        let mut others = routes.iter().filter(|route| route.exit != own).peekable();
        let has_default = routes.iter().any(|route| route.dst.prefix_len() == 0);
        let rules_hold = !outside.has_foreign_rules && !outside.has_emptied_table;
        if has_default && others.peek().is_none() && rules_hold {
            Self::Intact
        } else if others.any(|route| route.exit != Exit::Unknown) {
            Self::Diverted
        } else {
            Self::InDoubt
        }
    }
}

#[derive(Default)]
pub(crate) struct ReturnPaths {
    /// When each path that is in doubt counts as lost.
    deadlines: BTreeMap<String, Instant>,
}

impl ReturnPaths {
    /// Takes the paths of all tasks that are watched, and returns the tasks whose answers are lost. A path that could not be
    /// read is `None`, and keeps its deadline.
    pub fn handle_input(
        &mut self,
        now: Instant,
        paths: Vec<(String, Option<ReturnPath>)>,
    ) -> Vec<String> {
        let previous = std::mem::take(&mut self.deadlines);
        let mut lost = Vec::new();
        for (task, path) in paths {
            let Some(path) = path else {
                if let Some(deadline) = previous.get(&task) {
                    self.deadlines.insert(task, *deadline);
                }
                continue;
            };
            let deadline = previous.get(&task).copied().unwrap_or(now + GRACE);
            match path {
                ReturnPath::Intact => {}
                ReturnPath::InDoubt if now < deadline => {
                    self.deadlines.insert(task, deadline);
                }
                ReturnPath::InDoubt | ReturnPath::Diverted => lost.push(task),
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
    use super::ReturnPath::{Diverted, InDoubt, Intact};
    use super::*;

    /// Each route is `DESTINATION LINK METRIC`, where the link `-` drops packets.
    fn routes(text: &str) -> OutsideRoutes {
        let route = |line: &str| {
            let [dst, link, metric] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}");
            };
            OutsideRoute {
                dst: dst.parse().unwrap(),
                exit: match link {
                    "-" => Exit::Unknown,
                    "tun0" => Exit::OtherLink,
                    _ => Exit::Link(link.into()),
                },
                rank: (metric.parse().unwrap(), 0),
            }
        };
        OutsideRoutes {
            routes: text.split_terminator(", ").map(route).collect(),
            ..OutsideRoutes::default()
        }
    }

    #[test]
    fn the_routes_that_the_kernel_takes_decide() {
        for (text, path) in [
            ("0.0.0.0/0 eth1 0", Intact),
            ("0.0.0.0/0 tun0 50, 0.0.0.0/0 eth1 0", Intact),
            ("0.0.0.0/0 eth1 0, 0.0.0.0/0 tun0 0", Intact),
            ("0.0.0.0/0 eth1 0, ::/0 tun0 1", Intact),
            ("", InDoubt),
            ("::/0 eth1 0", InDoubt),
            ("0.0.0.0/0 tun0 0, 0.0.0.0/0 eth1 0", Diverted),
            ("0.0.0.0/0 eth1 0, 128.0.0.0/1 tun0 9", Diverted),
            ("0.0.0.0/0 - 0", InDoubt),
            ("0.0.0.0/0 - 9, 0.0.0.0/0 eth1 0", Intact),
        ] {
            assert_eq!(ReturnPath::of(&routes(text), "eth1", false), path, "{text}");
        }
        let mut outside = routes("::/0 eth1 0");
        assert_eq!(ReturnPath::of(&outside, "eth1", true), Intact);
        outside.has_foreign_rules = true;
        assert_eq!(ReturnPath::of(&outside, "eth1", true), InDoubt);
    }

    #[test]
    fn only_a_path_in_doubt_gets_time_to_return() {
        let start = Instant::now();
        let mut paths = ReturnPaths::default();
        let mut tell = |after: Duration, path| {
            let lost = paths.handle_input(start + after, vec![("task".into(), Some(path))]);
            (lost.len(), paths.poll_timeout().map(|at| at - start))
        };
        assert_eq!(tell(Duration::ZERO, InDoubt), (0, Some(GRACE)));
        assert_eq!(tell(GRACE / 2, InDoubt), (0, Some(GRACE)));
        assert_eq!(tell(GRACE, Intact), (0, None));
        assert_eq!(tell(GRACE * 2, InDoubt), (0, Some(GRACE * 3)));
        assert_eq!(tell(GRACE * 3, InDoubt), (1, None));
        assert_eq!(tell(GRACE * 4, Diverted), (1, None));
    }

    #[test]
    fn a_failed_read_does_not_extend_the_time() {
        let start = Instant::now();
        let mut paths = ReturnPaths::default();
        let mut lost = |after, path| paths.handle_input(start + after, vec![("task".into(), path)]);
        assert!(lost(Duration::ZERO, Some(InDoubt)).is_empty());
        assert!(lost(GRACE, None).is_empty());
        assert_eq!(lost(GRACE, Some(InDoubt)), ["task"]);
    }
}
