//! Reads the addresses and further names that a reply gives for its question.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::header::{HEADER, qtype, rcode, reply_code, u16_at};
use super::name::{question_name_end, read_name, skip_name};
use super::reply::{MAX_TTL, u32_at};

/// The most CNAME records that are followed.
const MAX_CHAIN: usize = 16;

/// The result of a lookup. Names are in lower case, without a final dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The name in the question.
    pub name: String,
    /// The addresses at the end of its CNAME and SRV records, without those of unrelated names.
    pub addresses: Vec<IpAddr>,
    /// The targets of its CNAME and SRV records, which the client may look up next.
    pub targets: Vec<String>,
    /// The longest TTL of these records, in seconds: clients differ in which one they use.
    pub ttl: u32,
}

struct Record {
    owner: String,
    ttl: u32,
    data: Data,
}

enum Data {
    Address(IpAddr),
    Alias(String),
    Server(String),
}

impl Resolution {
    /// Returns `None` for an error, a malformed reply, and a reply without such records.
    pub(crate) fn of(reply: &[u8]) -> Option<Self> {
        if reply_code(reply.get(..HEADER)?) != rcode::NOERROR || u16_at(reply, 4)? != 1 {
            return None;
        }
        let mut records = read_records(reply)?;
        let mut found = Self {
            name: read_name(reply, HEADER)?,
            ..Self::default()
        };
        let mut next = Some(found.name.clone());
        for _ in 0..=MAX_CHAIN {
            let Some(owner) = next.take() else { break };
            for record in records.extract_if(.., |record| record.owner == owner) {
                found.ttl = found.ttl.max(record.ttl);
                match record.data {
                    Data::Address(address) => found.addresses.push(address.to_canonical()),
                    Data::Alias(target) => next = Some(target),
                    Data::Server(target) => found.targets.push(target),
                }
            }
            found.targets.extend(next.clone());
        }
        let targets = BTreeSet::from_iter(&found.targets);
        for record in records {
            if let Data::Address(address) = record.data
                && targets.contains(&record.owner)
            {
                found.ttl = found.ttl.max(record.ttl);
                found.addresses.push(address.to_canonical());
            }
        }
        (!found.addresses.is_empty() || !found.targets.is_empty()).then_some(found)
    }
}

/// Reads the answers. For SRV, it also reads the other sections, which have the targets' addresses.
fn read_records(reply: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    let mut at = question_name_end(reply)? + 4;
    let mut count = u32::from(u16_at(reply, 6)?);
    if u16_at(reply, at - 4)? == qtype::SRV {
        count += u32::from(u16_at(reply, 8)?) + u32::from(u16_at(reply, 10)?);
    }
    for _ in 0..count {
        let owner = read_name(reply, at);
        let fields = skip_name(reply, at)?;
        let start = fields + 10;
        at = start + usize::from(u16_at(reply, fields + 8)?);
        let bytes = reply.get(start..at)?;
        let data = match u16_at(reply, fields)? {
            qtype::A => Some(Data::Address(<[u8; 4]>::try_from(bytes).ok()?.into())),
            qtype::AAAA => Some(Data::Address(<[u8; 16]>::try_from(bytes).ok()?.into())),
            qtype::CNAME => read_name(reply, start).map(Data::Alias),
            // The target follows priority, weight and port.
            qtype::SRV => read_name(reply, start + 6).map(Data::Server),
            _ => None,
        };
        // RFC 2181, section 8: a TTL with the highest bit set counts as 0.
        let ttl = u32_at(reply, fields + 4)?;
        let ttl = if ttl >> 31 == 0 { ttl.min(MAX_TTL) } else { 0 };
        if let (Some(owner), Some(data)) = (owner, data) {
            records.push(Record { owner, ttl, data });
        }
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a reply about `a.test`, whose name is at offset 12, and `test` at 14.
    fn reply(records: &[(&[u8], u8, &[u8])]) -> Vec<u8> {
        let mut reply = vec![0, 0, 0x81, 0x80, 0, 1, 0, records.len() as u8, 0, 0, 0, 0];
        reply.extend_from_slice(b"\x01A\x04test\x00\x00\x01\x00\x01");
        for (owner, kind, data) in records {
            reply.extend_from_slice(owner);
            reply.extend([0, *kind, 0, 1, 0, 0, 0, 9, 0, data.len() as u8]);
            reply.extend_from_slice(data);
        }
        reply
    }

    fn chain() -> Vec<u8> {
        reply(&[
            (b"\x01c\xc0\x0e", 1, &[192, 0, 2, 1]),
            (b"\xc0\x0c", 5, b"\x01b\xc0\x0e"),
            (b"\x01B\xc0\x0e", 5, b"\x01c\xc0\x0e"),
            (b"\x01x\xc0\x0e", 1, &[192, 0, 2, 2]),
        ])
    }

    #[test]
    fn only_addresses_at_the_end_of_the_cnames_count() {
        let expected = Resolution {
            name: "a.test".into(),
            addresses: vec![IpAddr::from([192, 0, 2, 1])],
            targets: vec!["b.test".into(), "c.test".into()],
            ttl: 9,
        };
        assert_eq!(Resolution::of(&chain()), Some(expected));
        let pointer_loop = reply(&[(b"\xc0\x18", 1, &[192, 0, 2, 1])]);
        assert_eq!(Resolution::of(&pointer_loop), None);
    }

    proptest! {
        #[test]
        fn damaged_replies_do_not_panic(at in 0..90usize, byte: u8, length in 0..200usize) {
            let mut reply = chain();
            reply[at] = byte;
            reply.truncate(length);
            let _ = Resolution::of(&reply);
        }
    }
}
