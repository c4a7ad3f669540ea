//! Writes responses to clients.

use std::net::IpAddr;

use super::header::{CD, HEADER, OPCODE, OUR_OPT, QR, RA, RD, TC, qtype, rcode, u16_at};
use super::name::encode_name;
use super::query::{Edns, Query};

/// A response being written. If an answer does not fit, the TC flag is set.
pub(crate) struct Response<'a> {
    out: &'a mut Vec<u8>,
    limit: usize,
    edns: Option<Edns>,
    rcode: u8,
    answers: u16,
    truncated: bool,
}

impl<'a> Response<'a> {
    /// Starts a response of at most `limit` bytes, which must be at least 512.
    pub fn new(out: &'a mut Vec<u8>, query: &Query<'_>, limit: usize, rcode: u8) -> Self {
        out.clear();
        out.extend_from_slice(query.head);
        let opt = if query.edns.is_some() { 11 } else { 0 };
        Self {
            out,
            limit: limit - opt,
            edns: query.edns,
            rcode,
            answers: 0,
            truncated: false,
        }
    }

    pub fn address(&mut self, ttl: u32, address: IpAddr) {
        match address {
            IpAddr::V4(a) => self.record(qtype::A, ttl, &a.octets()),
            IpAddr::V6(a) => self.record(qtype::AAAA, ttl, &a.octets()),
        }
    }

    /// Adds a PTR record, unless the name cannot be encoded.
    pub fn pointer(&mut self, ttl: u32, name: &str) {
        if let Some(encoded) = encode_name(name) {
            self.record(qtype::PTR, ttl, &encoded);
        }
    }

    fn record(&mut self, kind: u16, ttl: u32, data: &[u8]) {
        if self.truncated || self.out.len() + 12 + data.len() > self.limit {
            self.truncated = true;
            return;
        }
        // A pointer to the question's name, type, class IN, TTL.
        self.out.extend_from_slice(&[0xc0, HEADER as u8]);
        self.out.extend_from_slice(&kind.to_be_bytes());
        self.out.extend_from_slice(&[0, 1]);
        self.out.extend_from_slice(&ttl.to_be_bytes());
        self.out
            .extend_from_slice(&(data.len() as u16).to_be_bytes());
        self.out.extend_from_slice(data);
        self.answers += 1;
    }

    pub fn finish(self) {
        set_response_flags(self.out, self.rcode);
        if self.truncated {
            self.out[2] |= TC;
        }
        self.out[6..8].copy_from_slice(&self.answers.to_be_bytes());
        self.out[8..HEADER].fill(0);
        if self.edns.is_some() {
            self.out[HEADER - 1] = 1;
            let mut opt = OUR_OPT;
            opt[5] = self.rcode >> 4;
            self.out.extend_from_slice(&opt);
        }
    }
}

/// Sets the flags: response, recursion available, not authoritative. The client's RD and CD flags are kept.
fn set_response_flags(message: &mut [u8], rcode: u8) {
    message[2] = QR | message[2] & (OPCODE | RD);
    message[3] = RA | message[3] & CD | rcode & 0x0f;
}

/// Writes an upstream's reply as the response to `query`, with the id and spelling of the query. If the reply is longer than
/// `limit`, writes an empty response with the TC flag instead and returns false.
pub(crate) fn write_reply(
    reply: &[u8],
    query: &Query<'_>,
    limit: usize,
    out: &mut Vec<u8>,
) -> bool {
    let fits = reply.len() <= limit;
    if fits {
        out.clear();
        out.extend_from_slice(reply);
        out[..2].copy_from_slice(&query.head[..2]);
        if u16_at(reply, 4) == Some(1) && reply.len() >= query.head.len() {
            out[HEADER..query.head.len()].copy_from_slice(&query.head[HEADER..]);
        }
    } else {
        let mut response = Response::new(out, query, limit, rcode::NOERROR);
        response.truncated = true;
        response.finish();
    }
    fits
}

/// Writes an error that consists of a header only. `query` must have at least [`HEADER`] bytes.
pub(crate) fn header_only(query: &[u8], rcode: u8, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(&query[..HEADER]);
    set_response_flags(out, rcode);
    out[4..].fill(0);
}

/// Returns a SERVFAIL response to `query`.
pub(crate) fn servfail(query: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    match Query::parse(query) {
        Ok(parsed) => Response::new(&mut out, &parsed, 512, rcode::SERVFAIL).finish(),
        Err(_) => header_only(query, rcode::SERVFAIL, &mut out),
    }
    out
}

/// Replaces a response of at least [`HEADER`] bytes by SERVFAIL for the same question.
pub(crate) fn turn_into_servfail(response: &mut Vec<u8>) {
    response[2] &= !QR;
    *response = servfail(response);
}
