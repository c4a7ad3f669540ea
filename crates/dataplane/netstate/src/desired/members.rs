//! Claims on the members of policy filters, in a compact form: a host has one for each container of a filtered network.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::row::key::{Item, Key};
use crate::row::{FilterKey, PolicyFilter, Proof, Row};

/// One owner's claim. Claims sort by their object, and then from old to new.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    network: u64,
    address: IpAddr,
    serial: u64,
    id: u64,
    group: u64,
    proof: Proof,
}

impl Member {
    /// `None` for other kinds of rows.
    pub fn of_row(row: &Row, serial: u64) -> Option<Self> {
        let Row::PolicyFilter(filter) = row else {
            return None;
        };
        let PolicyFilter::Member {
            network,
            address,
            id,
            group,
            proof,
        } = **filter
        else {
            return None;
        };
        Some(Self {
            network,
            address,
            serial,
            id,
            group,
            proof,
        })
    }

    pub fn filter(&self) -> PolicyFilter {
        let Self {
            network,
            address,
            id,
            group,
            proof,
            ..
        } = *self;
        PolicyFilter::Member {
            network,
            address,
            id,
            group,
            proof,
        }
    }

    fn object(&self) -> (u64, IpAddr) {
        (self.network, self.address)
    }
}

#[derive(Debug, Default)]
pub struct Members(BTreeSet<Arc<Member>>);

impl Members {
    pub fn insert(&mut self, member: Arc<Member>) {
        self.0.insert(member);
    }

    pub fn remove(&mut self, member: &Member) {
        self.0.remove(member);
    }

    pub fn get(&self, key: &Key) -> Option<Row> {
        let Item::PolicyFilter(FilterKey::Member(network, address)) = key.item else {
            return None;
        };
        let last = Member {
            network,
            address,
            serial: u64::MAX,
            id: 0,
            group: 0,
            proof: Proof::None,
        };
        let newest = self.0.range::<Member, _>(..&last).next_back()?;
        (newest.object() == last.object()).then(|| newest.filter().into())
    }

    /// Lists the newest claim on each object.
    pub fn iter(&self) -> impl Iterator<Item = PolicyFilter> {
        let mut former = None;
        self.0
            .iter()
            .rev()
            .filter(move |claim| former.replace(claim.object()) != Some(claim.object()))
            .map(|claim| claim.filter())
    }
}
