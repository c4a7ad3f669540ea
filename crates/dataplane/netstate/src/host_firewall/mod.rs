//! Lets containers' packets pass the host's own firewall, as Docker does.
//!
//! A drop in any nftables table is final, so our own table cannot do that. The other tables belong to
//! `iptables` and firewalld, and are changed through their programs: no rows describe them. What has to
//! pass follows from the rows, though: the bridges in one of our sets. Our table still filters their packets.

mod firewalld;
pub mod iptables;
mod program;

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use crate::desired::Desired;
use crate::row::key::{Item, Key, NftItem};
use crate::row::nft::{Family, Table, Value};

/// Firewalls load their rules in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(60);

/// Settings of the chain that Pontoon keeps in the host's firewall.
#[derive(Clone, Debug)]
pub struct HostFirewall {
    /// Our tables, one for each IP family that is managed.
    pub tables: Vec<Table>,
    /// The set of interface names in them.
    pub bridges: &'static str,
    /// Accept the bridges' packets. Otherwise there is only the jump to `DOCKER-USER`.
    pub accept: bool,
}

pub(crate) struct Keeper {
    config: HostFirewall,
    /// When to look again.
    pub due: Option<Instant>,
    retry: Duration,
    /// Whether anything depends on the list of bridges.
    follows_bridges: bool,
    /// The bridges that firewalld was last told about.
    in_zone: BTreeSet<String>,
}

impl Keeper {
    pub fn new(config: HostFirewall) -> Self {
        Self {
            config,
            due: None,
            retry: FIRST_RETRY,
            follows_bridges: true,
            in_zone: BTreeSet::new(),
        }
    }

    pub fn depends_on(&self, key: &Key) -> bool {
        self.follows_bridges
            && matches!(&key.item, Item::Nft(_, _, NftItem::Element(set, ..)) if set == self.config.bridges)
    }

    /// Takes note of a change in a table of the host.
    pub fn notice(&mut self, table: &Table) {
        if table.name == "filter" || firewalld::is_table(table) {
            self.look_soon();
        }
    }

    pub fn look_soon(&mut self) {
        let soon = Instant::now() + DEBOUNCE;
        self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
    }

    /// Changes in `iptables-legacy` are not announced.
    pub fn audit(&mut self) {
        if iptables::has_legacy_filter() {
            self.look_soon();
        }
    }

    /// `tables` are those of the host. Until `complete`, more bridges may be declared: none is removed.
    pub fn sync(&mut self, desired: &Desired, tables: &[Table], complete: bool) {
        let (mut errors, mut all) = (Vec::new(), BTreeSet::new());
        self.follows_bridges = false;
        for table in &self.config.tables {
            let bridges = bridges(desired, table, self.config.bridges);
            let wanted = self.config.accept.then_some(&bridges);
            match iptables::keep(table.family == Family::Ip6, wanted, complete) {
                Ok(needs_bridges) => self.follows_bridges |= needs_bridges,
                Err(error) => errors.push(error),
            }
            all.extend(bridges);
        }
        if self.config.accept && tables.iter().any(firewalld::is_table) {
            self.follows_bridges = true;
            let gone = |name: &str| self.in_zone.contains(name) && !all.contains(name);
            match firewalld::keep(&all, gone) {
                Ok(()) => self.in_zone = all,
                Err(error) => errors.push(error),
            }
        }
        self.due = None;
        let Some(error) = errors.pop() else {
            self.retry = FIRST_RETRY;
            return;
        };
        if self.retry < LAST_RETRY {
            tracing::warn!(%error, "cannot update the host's firewall: it may drop containers' packets, and rules in DOCKER-USER may not apply");
        }
        self.due = Some(Instant::now() + self.retry);
        self.retry = LAST_RETRY.min(self.retry * 2);
    }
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

/// Removes what a daemon has put into the host's firewall. Rules in `DOCKER-USER` stay.
pub fn clear_host_firewall() -> io::Result<()> {
    for v6 in [false, true] {
        iptables::clear(v6)?;
    }
    if crate::nftables::read::host_tables()?
        .iter()
        .any(firewalld::is_table)
    {
        // Docker refuses to start if one of its bridges is in another zone than its own.
        firewalld::keep(&BTreeSet::new(), is_bridge_name)?;
    }
    Ok(())
}

/// Whether Docker gives a bridge such a name.
pub fn is_bridge_name(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|c| c.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_id)
}
