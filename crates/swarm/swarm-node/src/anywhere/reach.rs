//! Judges whether this node's tunnel leads anywhere.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engine_types::Result;
use parking_lot::Mutex;
use swarm::anywhere::{Directory, Phase, encryption};
use tokio::sync::Notify;
use tunnel::Status;

/// A search for a path has tried all ways by then.
const REPORT_AFTER: Duration = Duration::from_secs(8);

#[derive(Default)]
pub struct Reach {
    trouble: Mutex<Option<Trouble>>,
    has_worked: AtomicBool,
    /// This node is joining, so another manager is up.
    pub is_joining: AtomicBool,
    /// Tells the agent that [`Self::problem`] or [`Self::has_worked`] has changed.
    pub changed: Notify,
}

struct Trouble {
    since: Instant,
    /// The cause, once it has lasted.
    problem: Option<String>,
}

impl Reach {
    pub fn problem(&self) -> Option<String> {
        self.trouble.lock().as_ref()?.problem.clone()
    }

    pub fn has_worked(&self) -> bool {
        self.has_worked.load(Ordering::Relaxed)
    }

    /// Whether the tunnel did not work at the last look, however briefly.
    pub fn is_in_doubt(&self) -> bool {
        self.trouble.lock().is_some()
    }

    pub(super) fn observe(&self, directory: &Directory, node: &str, tunnel: &Result<Status>) {
        let former = self.problem();
        let mut trouble = self.trouble.lock();
        let since = trouble
            .as_ref()
            .map_or_else(Instant::now, |trouble| trouble.since);
        // A manager may be all that is left of a swarm.
        let needs_manager = self.is_joining.load(Ordering::Relaxed)
            || directory.members.get(node).is_some_and(|own| !own.manager);
        let managers = if needs_manager {
            other_managers(directory, node)
        } else {
            Vec::new()
        };
        *trouble = cause(directory, &managers, tunnel).map(|cause| Trouble {
            since,
            problem: (since.elapsed() >= REPORT_AFTER).then_some(cause),
        });
        let has_worked =
            directory.switch.phase == Phase::On && (trouble.is_none() || self.has_worked());
        drop(trouble);
        self.is_joining.fetch_and(!has_worked, Ordering::Relaxed);
        let had_worked = self.has_worked.swap(has_worked, Ordering::Relaxed);
        if self.problem() != former || (has_worked && !had_worked) {
            self.changed.notify_one();
        }
    }
}

pub(super) fn other_managers(directory: &Directory, node: &str) -> Vec<Ipv4Addr> {
    let managers = directory
        .members
        .iter()
        .filter(|(id, member)| *id != node && member.manager);
    managers.map(|(_, member)| member.address()).collect()
}

/// Returns the cause, and after a full stop the remedy.
fn cause(directory: &Directory, managers: &[Ipv4Addr], tunnel: &Result<Status>) -> Option<String> {
    let switch = directory.switch;
    if switch.phase != Phase::On {
        return None;
    }
    if directory.is_kept_on {
        return Some("the tunnel stays on, although the managers have it off, as after the restore of an older backup. They switch it on again, and `pontoon swarm anywhere on` says what keeps them from that".into());
    }
    let peers = match tunnel {
        Ok(status) => &status.peers,
        Err(error) => {
            return Some(format!(
                "the tunnel does not run: {:.300}. See `pontoon doctor` on that node",
                error.message
            ));
        }
    };
    let is_cut_off = !managers.is_empty()
        && !peers
            .iter()
            .any(|peer| peer.endpoint.is_some() && managers.contains(&peer.address));
    is_cut_off.then(|| format!("the tunnel reaches no manager. Open {}/udp or {}/tcp to the managers, also in the provider's firewall. {}", switch.port, switch.tcp_port, encryption::OPT_OUT))
}
