//! Parses queries, and rewrites them for upstreams.

use super::header::{AD, CD, HEADER, OPCODE, OUR_OPT, QR, RD, qtype, rcode, u16_at};
use super::name::{name_to_text, question_name_end, skip_name};

/// A query with one question.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    pub bytes: &'a [u8],
    /// Header and question.
    pub(super) head: &'a [u8],
    /// In lower case, without a dot at the end. `None` for a name that would need escaping.
    pub name: Option<String>,
    pub qtype: u16,
    pub qclass: u16,
    pub edns: Option<Edns>,
    /// Whether the message contains nothing but the question and at most an OPT record.
    question_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Edns {
    /// Maximum UDP payload that the client accepts.
    pub size: u16,
    pub version: u8,
    /// Whether the client wants DNSSEC records.
    dnssec: bool,
}

/// How to treat a message that cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// Not a query. It must not be answered, or two resolvers could answer each other forever.
    Ignore,
    /// Answer with this rcode.
    Answer(u8),
}

/// Reads the name that a query or its reply is about, in the form of [`Query::name`].
pub(crate) fn question_name(bytes: &[u8]) -> Option<String> {
    name_to_text(bytes.get(HEADER..question_name_end(bytes)?)?)
}

impl<'a> Query<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let header = bytes.get(..HEADER).ok_or(Malformed::Ignore)?;
        if header[2] & QR != 0 {
            return Err(Malformed::Ignore);
        }
        if header[2] & OPCODE != 0 {
            return Err(Malformed::Answer(rcode::NOTIMP));
        }
        // RFC 9619: a query has one question.
        if u16_at(bytes, 4) != Some(1) {
            return Err(Malformed::Answer(rcode::FORMERR));
        }
        Self::parse_sections(bytes).ok_or(Malformed::Answer(rcode::FORMERR))
    }

    fn parse_sections(bytes: &'a [u8]) -> Option<Self> {
        let end = question_name_end(bytes)?;
        let mut query = Query {
            bytes,
            head: bytes.get(..end + 4)?,
            name: name_to_text(&bytes[HEADER..end]),
            qtype: u16_at(bytes, end)?,
            qclass: u16_at(bytes, end + 2)?,
            edns: None,
            question_only: false,
        };
        let records: u32 = (6..HEADER)
            .step_by(2)
            .map(|at| u16_at(bytes, at).map(u32::from))
            .sum::<Option<u32>>()?;
        let mut at = end + 4;
        for _ in 0..records {
            at = skip_name(bytes, at)?;
            let (kind, class) = (u16_at(bytes, at)?, u16_at(bytes, at + 2)?);
            let (version, flags) = (*bytes.get(at + 5)?, *bytes.get(at + 6)?);
            let length = usize::from(u16_at(bytes, at + 8)?);
            at += 10 + length;
            bytes.get(..at)?;
            if kind == qtype::OPT {
                query.edns = Some(Edns {
                    size: class,
                    version,
                    dnssec: flags & DO != 0,
                });
            }
        }
        query.question_only = at == bytes.len() && records == u32::from(query.edns.is_some());
        Some(query)
    }

    /// Returns the maximum size of a response over UDP: 512 bytes without EDNS (RFC 1035), and at most 65,507, the largest
    /// UDP payload.
    pub fn udp_limit(&self) -> usize {
        self.edns
            .map_or(512, |edns| usize::from(edns.size).clamp(512, 65_507))
    }

    /// Keeps further records and trailing bytes from being forwarded.
    pub fn keep_only_question(&mut self) {
        self.question_only = true;
    }

    /// Writes the query to send to upstreams, without the id. Returns whether the reply may be given to other clients, too.
    ///
    /// A message with only a question is normalized: name in lower case, our own buffer size, no cookies or other options.
    /// So equal questions of different clients become equal bytes, and their reply can be shared. Any other message is
    /// forwarded unchanged, and its reply is not shared.
    pub fn write_forwarded(&self, out: &mut Vec<u8>) -> bool {
        out.clear();
        if !self.question_only {
            out.extend_from_slice(&self.bytes[2..]);
            return false;
        }
        let edns = u8::from(self.edns.is_some());
        let flags = [self.head[2] & RD, self.head[3] & (AD | CD)];
        out.extend_from_slice(&flags);
        out.extend_from_slice(&[0, 1, 0, 0, 0, 0, 0, edns]);
        let question = out.len();
        out.extend_from_slice(&self.head[HEADER..]);
        let name_end = out.len() - 4;
        out[question..name_end].make_ascii_lowercase();
        if let Some(edns) = self.edns {
            let mut opt = OUR_OPT;
            opt[7] = if edns.dnssec { DO } else { 0 };
            out.extend_from_slice(&opt);
        }
        true
    }
}

/// "DNSSEC OK", in the upper byte of the OPT record's flags.
const DO: u8 = 0x80;

/// Writes a query with recursion, and with room for an answer of 1,232 bytes. Returns `None` for an invalid name.
pub(crate) fn new_query(name: &str, qtype: u16) -> Option<Vec<u8>> {
    let header = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    let class_in = [0, 1];
    let edns = [0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];
    Some(
        [
            &header[..],
            &super::name::encode_name(name)?,
            &qtype.to_be_bytes(),
            &class_in,
            &edns,
        ]
        .concat(),
    )
}
