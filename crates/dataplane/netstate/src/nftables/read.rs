//! Reads tables from the kernel.

use std::collections::BTreeMap;

use rustix::io::Errno;

use super::{messages as m, values};
use crate::netlink::wire::{self, Msg, attr, attrs};
use crate::netlink::{Nack, Reply, Socket};
use crate::row::key::Key;
use crate::row::nft::{Base, BaseKind, Chain, Element, Family, Hook, Set, Table, Value};
use crate::row::{Ns, Row};

/// Size of `struct nfgenmsg`, with which every message starts.
const NFGENMSG: usize = 4;

/// A rule in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedRule {
    /// The order and hash in our comment. `None` if the rule is somebody else's.
    pub id: Option<(u32, u64)>,
    pub handle: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ObservedTable {
    /// The table, its chains, sets and elements.
    pub rows: BTreeMap<Key, Row>,
    /// The rules of each chain, in sequence.
    pub rules: BTreeMap<String, Vec<ObservedRule>>,
}

/// Reads a table with everything in it. `None` if it does not exist.
pub fn table(socket: &mut Socket, table: &Table) -> Result<Option<ObservedTable>, Nack> {
    let request = |kind| request(table, kind);
    match socket.request(request(m::GETTABLE)) {
        Err(nack) if nack.errno == Errno::NOENT => return Ok(None),
        other => drop(other?),
    }
    let mut seen = ObservedTable::default();
    let mut add = |row: Row| seen.rows.insert(row.key(), row);
    add(Row::NftTable(table.clone()));
    let in_table = |(_, body): &&Reply| is_in(table, body);
    for chain in chains(socket, table)? {
        seen.rules.entry(chain.name.clone()).or_default();
        add(Row::NftChain(chain));
    }
    let sets = dump(socket, request(m::GETSET))?;
    for (_, body) in sets.iter().filter(in_table) {
        let Some(set) = set(table, body) else {
            continue;
        };
        if set.timeout.is_none() {
            for element in elements(&set, &set_elements(socket, table, &set.name)?) {
                add(Row::NftElement(element));
            }
        }
        add(Row::NftSet(set));
    }
    let rules = dump(socket, request(m::GETRULE))?;
    for (_, body) in rules.iter().filter(in_table) {
        if let Some((chain, rule)) = rule(body) {
            seen.rules.entry(chain).or_default().push(rule);
        }
    }
    Ok(Some(seen))
}

/// Kernels do not filter every kind of dump by table.
fn is_in(table: &Table, body: &[u8]) -> bool {
    field(body, m::TABLE).map(wire::text).as_deref() == Some(&table.name)
}

pub(super) fn chains(socket: &mut Socket, table: &Table) -> Result<Vec<Chain>, Nack> {
    let replies = dump(socket, request(table, m::GETCHAIN))?;
    let own = replies.iter().filter(|(_, body)| is_in(table, body));
    Ok(own.filter_map(|(_, body)| chain(table, body)).collect())
}

/// Reads the elements that rules have added to a set.
pub fn dynamic_elements(socket: &mut Socket, set: &Set) -> Result<Vec<Element>, Nack> {
    Ok(elements(set, &set_elements(socket, &set.table, &set.name)?))
}

/// Adds up the counters in a table's rules.
pub fn counted_packets(socket: &mut Socket, table: &Table) -> Result<u64, Nack> {
    let rules = dump(socket, request(table, m::GETRULE))?;
    let expressions = rules
        .iter()
        .filter_map(|(_, body)| field(body, m::RULE_EXPRESSIONS));
    Ok(expressions
        .filter_map(super::expressions::counted_packets)
        .sum())
}

/// Lists all tables of a namespace.
pub fn tables(socket: &mut Socket, ns: &Ns) -> Result<Vec<Table>, Nack> {
    let replies = dump(socket, m::message(m::GETTABLE, 0, 0))?;
    Ok(replies
        .iter()
        .filter_map(|(_, body)| table_of(body, ns))
        .collect())
}

/// Lists all tables of the caller's network namespace.
pub fn host_tables() -> std::io::Result<Vec<Table>> {
    let mut socket = Socket::open(crate::netlink::Protocol::Netfilter)?;
    Ok(tables(&mut socket, &Ns::Host).map_err(|nack| nack.errno)?)
}

/// Returns the table that a message is about.
pub fn table_of(body: &[u8], ns: &Ns) -> Option<Table> {
    Some(Table {
        ns: ns.clone(),
        family: Family::from_number(*body.first()?)?,
        name: wire::text(field(body, m::TABLE)?),
    })
}

/// Returns the table that a notification is about. `None` for other subsystems, and for the message that ends a transaction.
pub fn notification(kind: u16, body: &[u8], ns: &Ns) -> Option<Table> {
    const NEWGEN: u16 = 15;
    if kind & 0xff00 != m::SUBSYSTEM || kind & 0xff >= NEWGEN {
        return None;
    }
    table_of(body, ns)
}

pub(super) fn request(table: &Table, kind: u16) -> Msg {
    let mut msg = m::message(kind, 0, table.family.number());
    msg.str(m::TABLE, &table.name);
    msg
}

pub(super) fn set_elements(
    socket: &mut Socket,
    table: &Table,
    set: &str,
) -> Result<Vec<Reply>, Nack> {
    let mut request = request(table, m::GETSETELEM);
    request.str(m::ELEMENTS_SET, set);
    dump(socket, request)
}

/// Asks for one element of a set. The answer is `ENOENT` if it is missing.
pub fn element_request(table: &Table, set: &str, key: &[Value]) -> Msg {
    const LIST_ELEM: u16 = 1;
    const ELEMENT_KEY: u16 = 1;
    let mut request = request(table, m::GETSETELEM);
    request.str(m::ELEMENTS_SET, set);
    request.nest(m::ELEMENTS, |list| {
        list.nest(LIST_ELEM, |element| values::put(element, ELEMENT_KEY, key));
    });
    request
}

/// Returns the attributes of each element in the answer of [`set_elements`].
pub(super) fn each_element(replies: &[Reply]) -> impl Iterator<Item = &[u8]> {
    replies
        .iter()
        .filter_map(|(_, body)| field(body, m::ELEMENTS))
        .flat_map(|list| attrs(list).map(|(_, element)| element))
}

pub(super) fn dump(socket: &mut Socket, msg: Msg) -> Result<Vec<Reply>, Nack> {
    match socket.dump(msg) {
        // It was deleted in the meantime.
        Err(nack) if nack.errno == Errno::NOENT => Ok(Vec::new()),
        other => other,
    }
}

pub(super) fn field(body: &[u8], kind: u16) -> Option<&[u8]> {
    attr(body.get(NFGENMSG..)?, kind)
}

fn number(body: &[u8], kind: u16) -> Option<u32> {
    wire::be32(field(body, kind)?)
}

fn chain(table: &Table, body: &[u8]) -> Option<Chain> {
    let base = field(body, m::CHAIN_HOOK).and_then(|hook| {
        let kind = wire::text(field(body, m::CHAIN_TYPE)?);
        let number = wire::be32(attr(hook, m::HOOK_NUM)?)?;
        Some(Base {
            kind: [BaseKind::Filter, BaseKind::Nat, BaseKind::Route]
                .into_iter()
                .find(|k| k.name() == kind)?,
            hook: Hook::from_number(table.family, number)?,
            priority: wire::be32(attr(hook, m::HOOK_PRIORITY)?)? as i32,
            drop_by_default: self::number(body, m::CHAIN_POLICY)? == 0,
            device: attr(hook, m::HOOK_DEVICE).map(wire::text),
        })
    });
    Some(Chain {
        table: table.clone(),
        name: wire::text(field(body, m::CHAIN_NAME)?),
        base,
    })
}

fn set(table: &Table, body: &[u8]) -> Option<Set> {
    const ANONYMOUS: u32 = 1;
    let flags = number(body, m::SET_FLAGS).unwrap_or_default();
    if flags & ANONYMOUS != 0 {
        return None;
    }
    // A set with unknown types is not one of ours. It is still reported, with no types.
    let types = |kind| {
        number(body, kind)
            .and_then(values::types_of)
            .unwrap_or_default()
    };
    let timeout = field(body, m::SET_TIMEOUT).and_then(wire::be64);
    Some(Set {
        table: table.clone(),
        name: wire::text(field(body, m::SET_NAME)?),
        key: types(m::SET_KEY_TYPE),
        data: (flags & m::SET_MAP != 0).then(|| types(m::SET_DATA_TYPE)),
        interval: flags & m::SET_INTERVAL != 0,
        timeout: timeout.and_then(|milliseconds| u32::try_from(milliseconds / 1000).ok()),
    })
}

fn elements(set: &Set, replies: &[Reply]) -> Vec<Element> {
    let all = each_element(replies);
    if set.interval && set.key.len() == 1 {
        return intervals(set, all);
    }
    let read = |element: &[u8]| {
        let key = values::get(&set.key, attr(element, m::ELEM_KEY)?)?;
        let end = attr(element, m::ELEM_KEY_END).and_then(|end| values::get(&set.key, end));
        new_element(set, key, end, attr(element, m::ELEM_DATA))
    };
    all.filter_map(read).collect()
}

fn new_element(
    set: &Set,
    key: Vec<Value>,
    end: Option<Vec<Value>>,
    data: Option<&[u8]>,
) -> Option<Element> {
    let data = match (&set.data, data) {
        (Some(types), Some(bytes)) => Some(values::get(types, bytes)?),
        _ => None,
    };
    Some(Element {
        table: set.table.clone(),
        set: set.name.clone(),
        key_end: end.filter(|end| *end != key),
        key,
        data,
    })
}

/// A key, whether an interval starts or ends there, and the data of that interval.
type Edge<'a> = (&'a [u8], bool, Option<&'a [u8]>);

/// Joins the edges of an interval set into intervals.
fn intervals<'a>(set: &Set, edges: impl Iterator<Item = &'a [u8]>) -> Vec<Element> {
    let mut edges: Vec<Edge> = edges
        .filter_map(|e| {
            let key = values::get_bytes(attr(e, m::ELEM_KEY)?)?;
            let flags = attr(e, m::ELEM_FLAGS).and_then(wire::be32).unwrap_or(0);
            let is_start = flags & m::INTERVAL_END == 0;
            Some((key, is_start, attr(e, m::ELEM_DATA)))
        })
        .collect();
    // If one interval ends where the next starts, the end comes first.
    edges.sort_by_key(|(key, is_start, _)| (*key, *is_start));
    let width = values::width(&set.key);
    let mut found = Vec::new();
    for (i, (low, is_start, value)) in edges.iter().enumerate() {
        if !is_start {
            continue;
        }
        let high = match edges.get(i + 1) {
            Some((high, _, _)) => m::predecessor(high.to_vec()),
            None => vec![0xff; width],
        };
        let values = |bytes: &[u8]| values::parse(&set.key, bytes);
        if let (Some(key), end @ Some(_)) = (values(low), values(&high)) {
            found.extend(new_element(set, key, end, *value));
        }
    }
    found
}

/// Parses a rule from a dump or an echo. Returns it with its chain.
pub fn rule(body: &[u8]) -> Option<(String, ObservedRule)> {
    let handle = wire::be64(field(body, m::RULE_HANDLE)?)?;
    let id = field(body, m::RULE_USERDATA).and_then(comment);
    let expressions = field(body, m::RULE_EXPRESSIONS).unwrap_or_default();
    let id = id.filter(|_| !super::expressions::has_lost_port_offset(expressions));
    let chain = wire::text(field(body, m::RULE_CHAIN)?);
    Some((chain, ObservedRule { id, handle }))
}

/// Parses order and hash from a comment of the form `<mark> <order> <hash>`.
fn comment(mut udata: &[u8]) -> Option<(u32, u64)> {
    while let [kind, len, rest @ ..] = udata {
        let value = rest.get(..usize::from(*len))?;
        if *kind == m::UDATA_COMMENT {
            let text = wire::text(value);
            let mut words = text.rsplit(' ');
            let hash = u64::from_str_radix(words.next()?, 16).ok()?;
            return Some((words.next()?.parse().ok()?, hash));
        }
        udata = &rest[usize::from(*len)..];
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_comments_are_parsed() {
        let udata = |text: &str| {
            let mut bytes = vec![0, text.len() as u8 + 1];
            bytes.extend(text.bytes());
            bytes.push(0);
            bytes
        };
        assert_eq!(
            comment(&udata("pontoon 7 00000000000000ff")),
            Some((7, 255))
        );
        assert_eq!(comment(&udata("allow ssh")), None);
        assert_eq!(comment(&[0, 200, 1]), None);
        assert_eq!(comment(&[]), None);
    }
}
