//! Reads replies of upstreams: which query they answer, and how long they may be cached.

use super::header::{HEADER, OPCODE, QR, TC, qtype, rcode, reply_code, u16_at};
use super::name::{question_name_end, skip_name};

/// Maximum seconds to cache a reply, whatever its TTL, so that changes are seen eventually.
pub(super) const MAX_TTL: u32 = 24 * 3600;
/// Maximum seconds to cache that a name or record does not exist: it may be created soon.
const MAX_NEGATIVE_TTL: u32 = 300;

/// How long a reply may be cached.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lifetime {
    /// In seconds, at least 1.
    pub ttl: u32,
    /// Offsets of the records' TTLs in the reply.
    pub ttls_at: Vec<u16>,
}

impl Lifetime {
    /// Returns how long a reply may be cached, or `None` if it must not be cached: failures, truncated and malformed replies,
    /// records with a TTL of 0, and negative replies without an SOA record (RFC 2308, section 5).
    pub fn of(reply: &[u8]) -> Option<Self> {
        let header = reply.get(..HEADER)?;
        let nxdomain = reply_code(header) == rcode::NXDOMAIN;
        if header[2] & TC != 0
            || !(nxdomain || reply_code(header) == rcode::NOERROR)
            || u16_at(reply, 4) != Some(1)
        {
            return None;
        }
        let end = question_name_end(reply)?;
        let asked = u16_at(reply, end)?;
        let answers = u16_at(reply, 6)?;
        let authorities = u32::from(answers) + u32::from(u16_at(reply, 8)?);
        let records = authorities + u32::from(u16_at(reply, 10)?);
        let (mut ttl, mut answered, mut negative_ttl) = (u32::MAX, false, None);
        let mut ttls_at = Vec::new();
        let mut at = end + 4;
        for number in 0..records {
            at = skip_name(reply, at)?;
            let kind = u16_at(reply, at)?;
            let ttl_at = at + 4;
            let own_ttl = u32_at(reply, ttl_at)?;
            at += 10 + usize::from(u16_at(reply, at + 8)?);
            reply.get(..at)?;
            if kind == qtype::OPT {
                // The upper bits of the rcode: not NOERROR or NXDOMAIN after all.
                if own_ttl >> 24 != 0 {
                    return None;
                }
                continue;
            }
            ttls_at.push(u16::try_from(ttl_at).ok()?);
            // RFC 2181, section 8: a TTL with the highest bit set counts as 0.
            ttl = ttl.min(if own_ttl >> 31 == 0 { own_ttl } else { 0 });
            if number < u32::from(answers) {
                answered |= kind == asked || asked == qtype::ANY;
            } else if number < authorities && kind == qtype::SOA {
                negative_ttl = u32_at(reply, at - 4);
            }
        }
        if at != reply.len() {
            return None;
        }
        let limit = match nxdomain || !answered {
            true => negative_ttl?.min(MAX_NEGATIVE_TTL),
            false => MAX_TTL,
        };
        let ttl = ttl.min(limit);
        (ttl > 0).then_some(Lifetime { ttl, ttls_at })
    }
}

/// Reduces the TTL at offset `at` by `age` seconds.
pub(crate) fn age_ttl(message: &mut [u8], at: usize, age: u32) {
    if let Some(ttl) = message
        .get_mut(at..)
        .and_then(|rest| rest.first_chunk_mut())
    {
        *ttl = u32::from_be_bytes(*ttl).saturating_sub(age).to_be_bytes();
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let four = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_be_bytes(*four))
}

/// Whether `reply` answers `query`: the id and the question, ignoring case, must be the same. A server that did not
/// understand the query may omit the question from its error.
pub(crate) fn is_reply_to(query: &[u8], reply: &[u8]) -> bool {
    let Some(header) = reply.get(..HEADER) else {
        return false;
    };
    if header[..2] != query[..2] || header[2] & (QR | OPCODE) != QR {
        return false;
    }
    match u16_at(reply, 4) {
        Some(0) => !matches!(reply_code(reply), rcode::NOERROR | rcode::NXDOMAIN),
        Some(1) => question_name_end(query)
            .and_then(|end| Some((query.get(HEADER..end + 4)?, reply.get(HEADER..end + 4)?)))
            .is_some_and(|(asked, answered)| asked.eq_ignore_ascii_case(answered)),
        _ => false,
    }
}

/// Whether the upstream failed or refused to answer, so that another one should be asked.
pub(crate) fn is_failure(message: &[u8]) -> bool {
    matches!(
        reply_code(message),
        rcode::SERVFAIL | rcode::NOTIMP | rcode::REFUSED
    )
}
