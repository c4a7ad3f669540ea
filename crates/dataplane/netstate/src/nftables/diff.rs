//! Compares a table in the kernel with its desired rows.

use std::collections::{BTreeMap, BTreeSet};

use super::read::ObservedTable;
use crate::desired::{Change, Desired};
use crate::row::Row;
use crate::row::key::{Item, Key, NftItem};
use crate::row::nft::Table;

/// How to repair a difference.
#[derive(Clone, Debug, PartialEq)]
pub enum Fix {
    Row(Box<Change>),
    /// Flush the chain and add its rules again: some are missing, out of sequence, or not ours.
    RefillChain(Table, String),
    /// Delete the table and create it again.
    Rebuild(Table),
}

/// Returns a description and a fix for each difference. With `remove_undeclared`, objects that nobody declared count as
/// differences, too.
pub fn diff(
    table: &Table,
    desired: &Desired,
    seen: Option<&ObservedTable>,
    remove_undeclared: bool,
) -> Vec<(String, Fix)> {
    let mut found = Vec::new();
    let table_key = Key::nft(table, NftItem::Table);
    let Some(seen) = seen else {
        if let Some(row) = desired.get(&table_key) {
            found.push((format!("{row} was missing"), Fix::Rebuild(table.clone())));
        }
        return found;
    };
    let mut wanted = BTreeSet::new();
    let mut rules: BTreeMap<&str, Vec<(u32, u64)>> = BTreeMap::new();
    for (key, row) in desired
        .from(&table_key)
        .take_while(|(key, _)| key.table().as_ref() == Some(table))
    {
        if let Item::Nft(_, _, NftItem::Rule(chain, order, hash)) = &key.item {
            rules.entry(chain).or_default().push((*order, *hash));
            continue;
        }
        wanted.insert(key);
        let existing = seen.rows.get(key);
        if existing.is_some_and(|existing| normalized(existing) == normalized(row)) {
            continue;
        }
        let text = match existing {
            None => format!("{row} was missing"),
            Some(existing) => format!("{row} was {existing} instead"),
        };
        let change = Change {
            key: key.clone(),
            old: existing.cloned(),
            new: Some(row.clone()),
        };
        found.push((text, Fix::Row(Box::new(change))));
    }
    if remove_undeclared {
        for (key, row) in seen.rows.iter().filter(|(key, _)| !wanted.contains(key)) {
            let change = Change {
                key: key.clone(),
                old: Some(row.clone()),
                new: None,
            };
            found.push((format!("{row} was not wanted"), Fix::Row(Box::new(change))));
        }
    }
    let chains: BTreeSet<&str> = seen
        .rules
        .keys()
        .map(String::as_str)
        .chain(rules.keys().copied())
        .filter(|chain| wanted.contains(&Key::nft(table, NftItem::Chain(chain.to_string()))))
        .collect();
    for chain in chains {
        let wanted = rules.remove(chain).unwrap_or_default();
        let existing: Vec<Option<(u32, u64)>> = seen
            .rules
            .get(chain)
            .into_iter()
            .flatten()
            .map(|p| p.id)
            .filter(|id| remove_undeclared || id.is_some_and(|id| wanted.contains(&id)))
            .collect();
        if !existing
            .iter()
            .copied()
            .eq(wanted.iter().copied().map(Some))
        {
            let present = wanted.iter().filter(|id| existing.contains(&Some(**id)));
            let text = format!(
                "chain {} {} {chain} had {} of {} rules in place",
                table.family,
                table.name,
                present.count(),
                wanted.len()
            );
            found.push((text, Fix::RefillChain(table.clone(), chain.to_owned())));
        }
    }
    found
}

/// Turns an interval with equal ends into a single key.
fn normalized(row: &Row) -> Row {
    let mut row = row.clone();
    if let Row::NftElement(element) = &mut row
        && element.key_end.as_ref() == Some(&element.key)
    {
        element.key_end = None;
    }
    row
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::nftables::read::ObservedRule;
    use crate::row::Ns;
    use crate::row::nft::{Chain, Element, Family, Rule, Set, Statement, Type, Value, Verdict};

    fn table() -> Table {
        Table {
            ns: Ns::Host,
            family: Family::Ip,
            name: "pontoon".into(),
        }
    }

    fn table_chain_and_map() -> Vec<Row> {
        vec![
            Row::NftTable(table()),
            Row::NftChain(Chain {
                table: table(),
                name: "c".into(),
                base: None,
            }),
            Row::NftSet(Set {
                table: table(),
                name: "s".into(),
                key: vec![Type::Port],
                data: Some(vec![Type::Port]),
                interval: false,
                timeout: None,
            }),
        ]
    }

    fn element(key: u16, data: u16) -> Row {
        Row::NftElement(Element {
            table: table(),
            set: "s".into(),
            key: vec![Value::Port(key)],
            key_end: None,
            data: Some(vec![Value::Port(data)]),
        })
    }

    fn rule(order: u32) -> Row {
        Row::NftRule(Rule {
            table: table(),
            chain: "c".into(),
            order,
            body: vec![Statement::Verdict(Verdict::Drop)],
        })
    }

    fn id(row: &Row) -> Option<(u32, u64)> {
        match row.key().item {
            Item::Nft(_, _, NftItem::Rule(_, order, hash)) => Some((order, hash)),
            _ => None,
        }
    }

    fn observed(elements: &[(u16, u16)], rules: &[Option<u32>]) -> ObservedTable {
        let rows = table_chain_and_map()
            .into_iter()
            .chain(elements.iter().map(|(k, d)| element(*k, *d)));
        let rules = rules.iter().zip(1..).map(|(order, handle)| ObservedRule {
            id: order.and_then(|order| id(&rule(order))),
            handle,
        });
        ObservedTable {
            rows: rows.map(|row| (row.key(), row)).collect(),
            rules: [("c".to_owned(), rules.collect())].into(),
        }
    }

    fn apply(seen: &mut ObservedTable, desired: &Desired, fixes: Vec<(String, Fix)>) {
        for (_, fix) in fixes {
            match fix {
                Fix::Row(change) => match change.new {
                    Some(row) => drop(seen.rows.insert(change.key, row)),
                    None => drop(seen.rows.remove(&change.key)),
                },
                Fix::RefillChain(_, chain) => {
                    let wanted = desired.in_ns(&Ns::Host).filter_map(|(_, row)| id(row));
                    let rules = wanted.map(|id| ObservedRule {
                        id: Some(id),
                        handle: 0,
                    });
                    seen.rules.insert(chain, rules.collect());
                }
                Fix::Rebuild(_) => unreachable!("the table exists"),
            }
        }
    }

    proptest! {
        #[test]
        fn applying_the_fixes_leaves_no_difference(
            wanted in proptest::collection::vec((0..4u16, 0..2u16), 0..6),
            rules in proptest::collection::btree_set(0..4u32, 0..4),
            elements in proptest::collection::vec((0..4u16, 0..2u16), 0..6),
            existing_rules in proptest::collection::vec(proptest::option::of(0..4u32), 0..6),
            remove_undeclared in any::<bool>(),
        ) {
            let mut rows = table_chain_and_map();
            rows.extend(wanted.iter().map(|(k, d)| element(*k, *d)));
            rows.extend(rules.iter().map(|order| rule(*order)));
            let mut desired = Desired::default();
            desired.set(vec![("all".into(), rows)]);
            let mut seen = observed(&elements, &existing_rules);
            let fixes = diff(&table(), &desired, Some(&seen), remove_undeclared);
            apply(&mut seen, &desired, fixes);
            prop_assert_eq!(diff(&table(), &desired, Some(&seen), remove_undeclared), vec![]);
            if remove_undeclared {
                prop_assert_eq!(seen.rows.len() + seen.rules["c"].len(), desired.len());
            }
        }
    }

    #[test]
    fn missing_table_is_rebuilt() {
        let mut desired = Desired::default();
        assert_eq!(diff(&table(), &desired, None, true), vec![]);
        desired.set(vec![("all".into(), table_chain_and_map())]);
        assert_eq!(
            diff(&table(), &desired, None, true),
            [("table ip pontoon was missing".into(), Fix::Rebuild(table()))]
        );
    }
}
