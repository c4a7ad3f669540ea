//! Addresses that IPAM plugins choose. The allocator never waits for a plugin: it emits a [`Request`], lets the object wait, and tries
//! again once the [`Answer`] is there. `leader/plugins` makes the calls.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use raft_store::Kind;

/// How long an answer counts.
pub const ANSWER_LIFETIME: Duration = Duration::from_secs(30);

const WAITING: &str = "waiting for an address from IPAM plugin";

/// An object's need for an address of one family on a network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub holder: (Kind, String),
    pub network: String,
    pub v6: bool,
}

#[derive(Debug)]
pub struct Request {
    pub need: Need,
    pub wanted: Option<IpAddr>,
    /// The last request for this need has failed.
    pub is_retry: bool,
}

pub type Answer = (Need, Result<IpAddr, String>);

#[derive(Default)]
pub struct Leases {
    /// Needs whose answer is outstanding.
    asked: BTreeSet<Need>,
    answers: BTreeMap<Need, (Result<IpAddr, String>, SystemTime)>,
    pub requests: Vec<Request>,
}

/// Whether an allocation has only failed because a plugin has yet to answer.
pub fn is_waiting_for_plugin(reason: &str) -> bool {
    reason.starts_with(WAITING)
}

impl Leases {
    /// Returns the address that the plugin has given, or asks for one.
    pub fn get(
        &mut self,
        plugin: &str,
        need: Need,
        wanted: Option<IpAddr>,
        is_free: impl Fn(IpAddr) -> bool,
    ) -> Result<IpAddr, String> {
        let failure = match self.answers.get(&need) {
            Some((Ok(address), _)) if is_free(*address) => return Ok(*address),
            Some((Err(reason), _)) => Some(reason.clone()),
            _ => None,
        };
        if self.asked.insert(need.clone()) {
            self.requests.push(Request {
                need,
                wanted,
                is_retry: failure.is_some(),
            });
        }
        Err(failure.unwrap_or_else(|| format!("{WAITING} {plugin}")))
    }

    pub fn handle_answer(&mut self, (need, result): Answer, now: SystemTime) {
        self.asked.remove(&need);
        self.answers.insert(need, (result, now));
    }

    /// Forgets the answers that an object has stored. It releases them to the plugin by dropping them.
    pub fn consume(&mut self, holder: &(Kind, String), stored: &BTreeSet<(String, IpAddr)>) {
        if self.answers.is_empty() {
            return;
        }
        for (network, address) in stored {
            self.answers.remove(&Need {
                holder: holder.clone(),
                network: network.clone(),
                v6: address.is_ipv6(),
            });
        }
    }

    pub fn expire(&mut self, now: SystemTime) {
        self.answers.retain(|need, (result, at)| {
            now < *at + ANSWER_LIFETIME || (result.is_err() && self.asked.contains(need))
        });
    }

    pub fn forget_network(&mut self, id: &str) {
        self.asked.retain(|need| need.network != id);
        self.answers.retain(|need, _| need.network != id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));
    const START: SystemTime = SystemTime::UNIX_EPOCH;

    fn need() -> Need {
        Need {
            holder: (Kind::Node, "node".into()),
            network: "net".into(),
            v6: false,
        }
    }

    fn get(leases: &mut Leases) -> Result<IpAddr, String> {
        leases.get("ref", need(), None, |_| true)
    }

    fn answered(result: Result<IpAddr, String>) -> Leases {
        let mut leases = Leases::default();
        assert!(is_waiting_for_plugin(&get(&mut leases).unwrap_err()));
        get(&mut leases).unwrap_err();
        assert_eq!(std::mem::take(&mut leases.requests).len(), 1);
        leases.handle_answer((need(), result), START);
        leases
    }

    #[test]
    fn address_is_not_used_once_the_plugin_may_have_it_back() {
        let mut leases = answered(Ok(ADDRESS));
        assert_eq!(get(&mut leases), Ok(ADDRESS));
        leases.consume(&need().holder, &[("net".into(), ADDRESS)].into());
        get(&mut leases).unwrap_err();

        let mut leases = answered(Ok(ADDRESS));
        leases.expire(START + ANSWER_LIFETIME);
        get(&mut leases).unwrap_err();
    }

    #[test]
    fn failure_stays_visible_while_the_request_is_repeated() {
        let mut leases = answered(Err("full".into()));
        assert_eq!(get(&mut leases), Err("full".into()));
        assert!(leases.requests[0].is_retry);
        leases.expire(START + ANSWER_LIFETIME);
        assert_eq!(get(&mut leases), Err("full".into()));
        assert_eq!(leases.requests.len(), 1);
    }
}
