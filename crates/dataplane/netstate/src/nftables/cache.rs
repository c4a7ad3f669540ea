//! Remembers the handles of our rules, and the objects that a previous run of the daemon left in our tables.
//!
//! A rule has no name: it can only be deleted, or used as a position for others, by the handle that the kernel gave it.

use std::collections::{BTreeMap, BTreeSet};

use super::messages;
use super::read::{self, ObservedRule, ObservedTable};
use crate::desired::Desired;
use crate::netlink::Reply;
use crate::row::key::{Key, NftItem};
use crate::row::nft::Table;
use crate::row::{Ns, Row};

/// The tables that have been read so far. Every transaction updates them.
#[derive(Debug, Default)]
pub struct Cache(BTreeMap<Table, CachedTable>);

#[derive(Debug, Default)]
struct CachedTable {
    /// By chain, the handles of our rules. They are keyed by order and hash, which is also their sequence in the chain.
    rules: BTreeMap<String, BTreeMap<(u32, u64), u64>>,
    /// Existing objects that nobody has declared yet. Declaring one adopts it.
    undeclared: BTreeMap<Key, Row>,
}

/// How a message changes the cache if its transaction succeeds.
#[derive(Clone, Debug)]
pub enum Effect {
    None,
    /// The table is empty.
    TableEmptied(Table),
    TableDeleted(Table),
    ChainFlushed(Table, String),
    RuleDeleted(Table, String, (u32, u64)),
}

impl Cache {
    pub fn contains(&self, table: &Table) -> bool {
        self.0.contains_key(table)
    }

    /// Replaces what is known of a table. `adding` are the keys that are being declared right now.
    pub fn load(
        &mut self,
        table: &Table,
        seen: Option<ObservedTable>,
        desired: &Desired,
        adding: &BTreeSet<&Key>,
    ) {
        let ObservedTable { rows, rules } = seen.unwrap_or_default();
        let handles =
            |rules: Vec<ObservedRule>| rules.into_iter().filter_map(|r| Some((r.id?, r.handle)));
        let rules = rules
            .into_iter()
            .map(|(chain, rules)| (chain, handles(rules).collect()))
            .collect();
        let undeclared = rows
            .into_iter()
            .filter(|(key, _)| desired.get(key).is_none() || adding.contains(key))
            .collect();
        self.0
            .insert(table.clone(), CachedTable { rules, undeclared });
    }

    pub fn forget_ns(&mut self, ns: &Ns) {
        self.0.retain(|table, _| table.ns != *ns);
    }

    /// Returns an existing object that nobody has declared yet.
    pub fn undeclared(&self, key: &Key) -> Option<&Row> {
        self.0.get(&key.table()?)?.undeclared.get(key)
    }

    /// Notes that an object is declared now.
    pub fn declare(&mut self, key: &Key) {
        if let Some(cached) = key.table().and_then(|t| self.0.get_mut(&t)) {
            cached.undeclared.remove(key);
        }
    }

    fn rules(&self, table: &Table, chain: &str) -> Option<&BTreeMap<(u32, u64), u64>> {
        self.0.get(table)?.rules.get(chain)
    }

    pub fn handle(&self, table: &Table, item: &NftItem) -> Option<u64> {
        let NftItem::Rule(chain, order, hash) = item else {
            return None;
        };
        self.rules(table, chain)?.get(&(*order, *hash)).copied()
    }

    /// Returns the handle of the rule that must follow a new rule with this order and hash. Skips the rules in `deleted`,
    /// which the same transaction deletes.
    pub fn next_rule(
        &self,
        table: &Table,
        chain: &str,
        id: (u32, u64),
        deleted: &BTreeSet<u64>,
    ) -> Option<u64> {
        self.rules(table, chain)?
            .range(id..)
            .map(|(_, handle)| *handle)
            .find(|handle| !deleted.contains(handle))
    }

    pub fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::None => {}
            Effect::TableEmptied(table) => {
                self.0.insert(table.clone(), CachedTable::default());
            }
            Effect::TableDeleted(table) => drop(self.0.remove(table)),
            Effect::ChainFlushed(table, chain) => {
                if let Some(cached) = self.0.get_mut(table) {
                    cached.rules.remove(chain);
                }
            }
            Effect::RuleDeleted(table, chain, id) => {
                let cached = self.0.get_mut(table);
                if let Some(rules) = cached.and_then(|c| c.rules.get_mut(chain)) {
                    rules.remove(id);
                }
            }
        }
    }

    /// Stores the handles of new rules, which the kernel echoes. Returns how many there were.
    pub fn add_echoed_rules(&mut self, ns: &Ns, echoes: &[Reply]) -> usize {
        let rules = echoes
            .iter()
            .filter(|(kind, _)| *kind == messages::SUBSYSTEM | messages::NEWRULE)
            .filter_map(|(_, body)| Some((read::table_of(body, ns)?, read::rule(body)?)));
        let mut count = 0;
        for (table, (chain, rule)) in rules {
            let Some(id) = rule.id else { continue };
            let cached = self.0.entry(table).or_default();
            let rules = cached.rules.entry(chain).or_default();
            rules.insert(id, rule.handle);
            count += 1;
        }
        count
    }
}
