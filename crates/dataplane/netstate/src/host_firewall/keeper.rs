//! The reconciler's handle to the thread that updates the host's firewall.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use subprocess::firewall::Iptables;

use super::firewalld;
use super::worker::{self, Shared};
use crate::desired::Desired;
use crate::nftables::input_firewall::InputFilters;
use crate::row::key::{Item, Key, NftItem};
use crate::row::nft::{Family, Table, Value};

/// Firewalls load their rules in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// How long the owner of a bridge waits for the host's firewall.
const PATIENCE: Duration = Duration::from_secs(10);

/// Settings of the chain that Pontoon keeps in the host's firewall.
#[derive(Clone, Debug)]
pub struct HostFirewall {
    /// Our tables, one for each IP family that is managed.
    pub tables: Vec<Table>,
    /// The set of interface names in them.
    pub bridges: &'static str,
    /// The sets that have elements if other hosts may reach containers at their own addresses.
    pub direct_routing: Vec<&'static str>,
    /// Accept the bridges' packets. Otherwise there is only the jump to `DOCKER-USER`.
    pub accept: bool,
}

/// Tells the thread what is wanted, and never waits for it. Dropping the keeper ends the thread.
pub struct Keeper {
    config: HostFirewall,
    shared: Arc<Shared>,
    /// The number of lists of bridges that the thread has been given.
    generation: u64,
}

impl Keeper {
    /// Starts the thread in the caller's network namespace.
    pub fn start(config: HostFirewall) -> io::Result<Self> {
        Ok(Self {
            shared: worker::start(config.accept)?,
            config,
            generation: 0,
        })
    }

    pub fn depends_on(&self, key: &Key) -> bool {
        let Item::Nft(_, _, NftItem::Element(set, ..)) = &key.item else {
            return false;
        };
        set == self.config.bridges || self.config.direct_routing.iter().any(|name| set == name)
    }

    pub fn set_bridges(&mut self, desired: &Desired) {
        let families = self.config.tables.iter().map(|table| {
            let program = Iptables::for_family(table.family == Family::Ip6);
            (program, bridges(desired, table, self.config.bridges))
        });
        let has_direct_routing = self.config.tables.iter().any(|table| {
            let mut sets = self.config.direct_routing.iter();
            sets.any(|set| has_elements(desired, table, set))
        });
        self.generation += 1;
        self.shared.change(|request| {
            request.bridges = families.collect();
            request.has_direct_routing = has_direct_routing;
            request.generation = self.generation;
        });
    }

    /// Returns the update for the latest list of bridges.
    pub fn pending_update(&self) -> PendingUpdate {
        PendingUpdate {
            shared: self.shared.clone(),
            generation: self.generation,
        }
    }

    /// Removes the bridges that nobody has declared, from now on.
    pub fn remove_undeclared(&self) {
        self.shared.change(|request| request.complete = true);
        self.look_soon();
    }

    pub fn pause_healing(&self, until: Instant) {
        self.shared
            .change(|request| request.paused_until = Some(until));
    }

    /// Takes note of a change in a table of the host.
    pub fn notice(&self, table: &Table) {
        if table.name == "filter" || firewalld::is_table(table) {
            self.look_soon();
        }
    }

    /// The chains of `iptables` that drop some IPv4 clients, and have no such rule for IPv6.
    pub fn lacking_ipv6(&self, filters_ipv6: bool) -> Vec<String> {
        self.shared.dropping.borrow().lacking_ipv6(filters_ipv6)
    }

    /// The input rules of `iptables-legacy`, as they were at the last update.
    pub fn input_filters(&self) -> InputFilters {
        self.shared.dropping.borrow().input.clone()
    }

    pub fn look_soon(&self) {
        self.shared.check_within(DEBOUNCE);
    }

    /// Changes in `iptables-legacy` are not announced.
    pub fn audit(&self) {
        if Iptables::BOTH.into_iter().any(Iptables::has_legacy_filter) {
            self.look_soon();
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.shared.change(|request| request.stop = true);
    }
}

/// A list of bridges on its way into the host's firewall.
#[derive(Clone)]
pub struct PendingUpdate {
    shared: Arc<Shared>,
    generation: u64,
}

impl PendingUpdate {
    /// Waits until the update has succeeded or failed. After one caller has waited in vain, no
    /// other waits until the firewall answers again.
    pub async fn wait(self) {
        let mut progress = self.shared.progress.subscribe();
        let ended = progress.wait_for(|now| now.is_hung || now.generation >= self.generation);
        if tokio::time::timeout(PATIENCE, ended).await.is_ok() {
            return;
        }
        tracing::warn!(
            "iptables or firewall-cmd does not answer: until it does, the host's firewall may drop the packets of new networks"
        );
        self.shared
            .progress
            .send_modify(|now| now.is_hung |= now.generation < self.generation);
    }
}

fn has_elements(desired: &Desired, table: &Table, set: &str) -> bool {
    let first = Key::nft(table, NftItem::Element(set.into(), Vec::new(), None));
    desired.from(&first).next().is_some_and(|(key, _)| {
        key.table().as_ref() == Some(table)
            && matches!(&key.item, Item::Nft(_, _, NftItem::Element(of, ..)) if of == set)
    })
}

fn bridges(desired: &Desired, table: &Table, set: &str) -> BTreeSet<String> {
    let first = Key::nft(table, NftItem::Element(set.into(), Vec::new(), None));
    let names = desired.from(&first).map_while(|(key, _)| match &key.item {
        Item::Nft(_, _, NftItem::Element(of, values, _)) if of == set => match &values[..] {
            [Value::Ifname(name)] if key.table().as_ref() == Some(table) => Some(name.clone()),
            _ => None,
        },
        _ => None,
    });
    names.collect()
}
