//! Plans a transaction: turns changed rows into messages in an order that the kernel accepts.

use std::collections::BTreeSet;

use super::cache::{Cache, Effect};
use super::messages;
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::netlink::wire::Msg;
use crate::row::Row;
use crate::row::key::{Item, Key, NftItem, rule_hash};
use crate::row::nft::{Chain, Element, Family, Set, Table};

/// The nftables changes to make in one namespace.
#[derive(Debug, Default)]
pub struct Work {
    pub changes: Vec<Change>,
    /// Tables to delete and create again with all their desired contents.
    pub rebuild: BTreeSet<Table>,
    /// Chains to flush and fill again.
    pub refill: BTreeSet<(Table, String)>,
}

impl Work {
    pub fn tables(&self) -> BTreeSet<Table> {
        let changed = self.changes.iter().filter_map(|c| c.key.table());
        let refill = self.refill.iter().map(|(table, _)| table.clone());
        changed
            .chain(self.rebuild.iter().cloned())
            .chain(refill)
            .collect()
    }

    /// Moves the work on netdev tables into a `Work` of its own. Their chains are bound to links, which must exist first.
    pub fn split_off_netdev(&mut self) -> Work {
        let netdev = |table: &Table| table.family == Family::Netdev;
        let changes = self
            .changes
            .extract_if(.., |c| c.key.table().as_ref().is_some_and(netdev));
        Work {
            changes: changes.collect(),
            rebuild: self.rebuild.extract_if(.., netdev).collect(),
            refill: self.refill.extract_if(.., |(t, _)| netdev(t)).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.rebuild.is_empty() && self.refill.is_empty()
    }
}

/// A message, the row that it is for, and its effect on the cache.
pub struct Step {
    pub msg: Msg,
    pub row: Option<Row>,
    pub effect: Effect,
}

pub struct Plan {
    pub steps: Vec<Step>,
    /// Rows that exist already, so that nothing has to be done.
    pub adopted: BTreeSet<Key>,
    /// The number of new rules, whose handles the kernel will echo.
    pub new_rules: usize,
}

/// Plans the deletions first, from rules up to tables, and then the additions, from tables down to rules. So every object
/// that a message refers to exists, and no object is deleted while it is in use.
pub fn plan(work: &Work, desired: &Desired, cache: &Cache, mark: &str) -> Result<Plan, Error> {
    let mut rebuild = work.rebuild.clone();
    let mut adopted = BTreeSet::new();
    let (mut delete, mut add) = (Vec::new(), Vec::new());
    for Change { key, old, new } in &work.changes {
        let existing = old.as_ref().or_else(|| cache.undeclared(key));
        match (existing, new) {
            (Some(existing), Some(new)) if existing == new && old.is_none() => {
                adopted.insert(key.clone());
            }
            (None, Some(Row::NftRule(_))) if handle(cache, key).is_some() => {
                adopted.insert(key.clone());
            }
            (Some(Row::NftChain(a)), Some(Row::NftChain(b))) if differ_in_policy_only(a, b) => {
                add.push(new.clone());
            }
            // These cannot be changed, nor deleted and added again while rules use them.
            (Some(Row::NftChain(_) | Row::NftSet(_)), Some(_)) => rebuild.extend(key.table()),
            (existing, new) => {
                delete.extend(existing.cloned());
                add.push(new.clone());
            }
        }
    }
    let deleted_tables: BTreeSet<Table> = delete.iter().filter_map(as_table).collect();
    delete.retain(|row| {
        let table = row.key().table();
        table.is_some_and(|t| !rebuild.contains(&t) && !deleted_tables.contains(&t))
            || matches!(row, Row::NftTable(t) if !rebuild.contains(t))
    });
    let mut add: Vec<Row> = add.into_iter().flatten().collect();
    add.retain(|row| row.key().table().is_some_and(|t| !rebuild.contains(&t)));
    let mut planner = Planner {
        plan: Plan {
            steps: Vec::new(),
            adopted,
            new_rules: 0,
        },
        desired,
        cache,
        mark,
        deleted_rules: BTreeSet::new(),
        flushed: BTreeSet::new(),
        emptied: BTreeSet::new(),
    };
    for table in &rebuild {
        planner.empty(table);
        add.extend(rows_of(desired, table));
    }
    for (table, chain) in &work.refill {
        if rebuild.contains(table) || deleted_tables.contains(table) {
            continue;
        }
        planner.flush(table, chain);
        let rules = rows_of(desired, table).filter(|row| match row {
            Row::NftRule(rule) => rule.chain == *chain,
            _ => false,
        });
        add.retain(|row| !matches!(row, Row::NftRule(r) if r.table == *table && r.chain == *chain));
        add.extend(rules);
    }
    delete.sort_by_key(|row| row.key());
    add.sort_by_key(|row| row.key());
    planner.delete(&delete)?;
    planner.add(add)?;
    Ok(planner.plan)
}

fn handle(cache: &Cache, key: &Key) -> Option<u64> {
    match (&key.item, key.table()) {
        (Item::Nft(_, _, item), Some(table)) => cache.handle(&table, item),
        _ => None,
    }
}

fn differ_in_policy_only(a: &Chain, b: &Chain) -> bool {
    match (&a.base, &b.base) {
        (Some(a), Some(b)) => {
            (a.kind, a.hook, a.priority, &a.device) == (b.kind, b.hook, b.priority, &b.device)
        }
        (a, b) => a == b,
    }
}

fn as_table(row: &Row) -> Option<Table> {
    match row {
        Row::NftTable(table) => Some(table.clone()),
        _ => None,
    }
}

/// All desired rows of a table.
fn rows_of<'a>(desired: &'a Desired, table: &'a Table) -> impl Iterator<Item = Row> + use<'a> {
    desired
        .from(&Key::nft(table, NftItem::Table))
        .take_while(|(key, _)| key.table().as_ref() == Some(table))
        .map(|(_, row)| row.clone())
}

struct Planner<'a> {
    plan: Plan,
    desired: &'a Desired,
    cache: &'a Cache,
    mark: &'a str,
    /// Handles of the rules that this transaction deletes.
    deleted_rules: BTreeSet<u64>,
    flushed: BTreeSet<(Table, String)>,
    emptied: BTreeSet<Table>,
}

impl<'a> Planner<'a> {
    fn step(&mut self, msg: Msg, row: Option<Row>, effect: Effect) {
        self.plan.steps.push(Step { msg, row, effect });
    }

    /// Deletes a table with its contents. Adds it first, because deleting a missing table would fail.
    fn empty(&mut self, table: &Table) {
        self.emptied.insert(table.clone());
        let row = Some(Row::NftTable(table.clone()));
        self.step(messages::add_table(table), row.clone(), Effect::None);
        let effect = Effect::TableEmptied(table.clone());
        self.step(messages::delete_table(table), row, effect);
    }

    fn flush(&mut self, table: &Table, chain: &str) {
        if self.flushed.insert((table.clone(), chain.to_owned())) {
            let effect = Effect::ChainFlushed(table.clone(), chain.to_owned());
            self.step(messages::flush_chain(table, chain), None, effect);
        }
    }

    fn set(&self, table: &Table, name: &str) -> Option<&'a Set> {
        match self
            .desired
            .get(&Key::nft(table, NftItem::Set(name.to_owned())))
        {
            Some(Row::NftSet(set)) => Some(set),
            _ => None,
        }
    }

    /// `rows` must be in key order.
    fn delete(&mut self, rows: &[Row]) -> Result<(), Error> {
        let is_deleted = |key: Key| rows.binary_search_by_key(&key, |row| row.key()).is_ok();
        for row in rows {
            if let Row::NftChain(chain) = row {
                self.flush(&chain.table, &chain.name);
            }
        }
        for row in rows {
            let Row::NftRule(rule) = row else { continue };
            if self
                .flushed
                .contains(&(rule.table.clone(), rule.chain.clone()))
            {
                continue;
            }
            let (key, id) = (row.key(), (rule.order, rule_hash(rule)));
            let Some(handle) = handle(self.cache, &key) else {
                continue;
            };
            self.deleted_rules.insert(handle);
            let effect = Effect::RuleDeleted(rule.table.clone(), rule.chain.clone(), id);
            let msg = messages::delete_rule(&rule.table, &rule.chain, handle);
            self.step(msg, Some(row.clone()), effect);
        }
        let elements: Vec<&Element> = rows
            .iter()
            .filter_map(|row| match row {
                Row::NftElement(e) => Some(e),
                _ => None,
            })
            .filter(|e| !is_deleted(Key::nft(&e.table, NftItem::Set(e.set.clone()))))
            .collect();
        self.elements(&elements, false)?;
        for row in rows {
            if let Row::NftSet(set) = row {
                self.step(messages::delete_set(set), Some(row.clone()), Effect::None);
            }
        }
        for row in rows {
            if let Row::NftChain(chain) = row {
                let msg = messages::delete_chain(chain);
                self.step(msg, Some(row.clone()), Effect::None);
            }
        }
        for row in rows {
            if let Row::NftTable(table) = row {
                let effect = Effect::TableDeleted(table.clone());
                self.step(messages::delete_table(table), Some(row.clone()), effect);
            }
        }
        Ok(())
    }

    /// `rows` must be in key order, which is also the order of creation within a table.
    fn add(&mut self, rows: Vec<Row>) -> Result<(), Error> {
        let mut elements = Vec::new();
        let mut rules = Vec::new();
        for (id, row) in rows.iter().enumerate() {
            let msg = match row {
                Row::NftTable(table) => messages::add_table(table),
                Row::NftChain(chain) => messages::add_chain(chain),
                Row::NftSet(set) => {
                    messages::add_set(set, id as u32 + 1).map_err(|e| cannot_apply(row, e))?
                }
                Row::NftElement(element) => {
                    elements.push(element);
                    continue;
                }
                Row::NftRule(rule) => {
                    rules.push((rule, row));
                    continue;
                }
                _ => continue,
            };
            self.step(msg, Some(row.clone()), Effect::None);
        }
        self.elements(&elements, true)?;
        for (rule, row) in rules {
            let chain = (rule.table.clone(), rule.chain.clone());
            let empty = self.emptied.contains(&rule.table) || self.flushed.contains(&chain);
            let id = (rule.order, rule_hash(rule));
            let next = match empty {
                true => None,
                false => self
                    .cache
                    .next_rule(&rule.table, &rule.chain, id, &self.deleted_rules),
            };
            let set = |name: &str| self.set(&rule.table, name);
            let msg =
                messages::add_rule(rule, next, self.mark, set).map_err(|e| cannot_apply(row, e))?;
            self.step(msg, Some(row.clone()), Effect::None);
            self.plan.new_rules += 1;
        }
        Ok(())
    }

    /// `all` must be in key order, so that the elements of a set are neighbours.
    fn elements(&mut self, all: &[&Element], add: bool) -> Result<(), Error> {
        for some in all.chunk_by(|a, b| (&a.table, &a.set) == (&b.table, &b.set)) {
            let Some(first) = some.first() else { continue };
            let row = |e: &Element| Row::NftElement(e.clone());
            let set = self
                .set(&first.table, &first.set)
                .ok_or_else(|| cannot_apply(&row(first), "its set is not declared"))?;
            let messages =
                messages::elements(set, some, add).map_err(|e| cannot_apply(&row(first), e))?;
            let mut at = 0;
            for (msg, count) in messages {
                self.step(msg, some.get(at).map(|e| row(e)), Effect::None);
                at += count;
            }
        }
        Ok(())
    }
}

fn cannot_apply(row: &Row, why: impl std::fmt::Display) -> Error {
    Error::new(format!("cannot apply {row}"), why)
}
