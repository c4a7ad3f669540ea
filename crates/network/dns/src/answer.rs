//! Answers queries for names in the sandbox's networks.

use std::net::IpAddr;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::failures;
use crate::gate::Permission;
use crate::view::{SUFFIX, View};
use crate::wire::{self, Malformed, Query, Resolution, Response, qtype, rcode, service_owner};

/// TTL of our own answers, in seconds. Docker uses 600, so that its users may get dead addresses for ten minutes. Our names
/// are up to date within two seconds of any change, and a client's cache should not outlive that by much. Asking again takes
/// only a few microseconds on the same host. Not 0, because some caches treat that as an error.
pub const TTL: u32 = 1;

const CLASS_IN: u16 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

/// The result of [`answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Wrote the response to `out`.
    Answer,
    /// The name is unknown here: forward the query to an upstream.
    Forward,
    /// Not a query: do not respond.
    Ignore,
}

impl Transport {
    /// Returns the maximum size of a response.
    pub(crate) fn limit(self, query: &Query<'_>) -> usize {
        match self {
            Self::Tcp => usize::from(u16::MAX),
            Self::Udp => query.udp_limit(),
        }
    }
}

/// Writes the response to `query` to `out` if a name in `view` is asked for. Several addresses are written in random order.
pub fn answer(
    query: &[u8],
    view: &View,
    transport: Transport,
    rng: &mut StdRng,
    out: &mut Vec<u8>,
) -> Outcome {
    match answer_or_parse(query, view, transport, rng, out) {
        Decision::Answered => Outcome::Answer,
        Decision::Forward(_) => Outcome::Forward,
        Decision::Ignore => Outcome::Ignore,
    }
}

/// Like [`Outcome`], but with the parsed query if it is to be forwarded.
pub(crate) enum Decision<'a> {
    Answered,
    Forward(Query<'a>),
    Ignore,
}

/// Like [`answer`], but returns the parsed query if it is to be forwarded.
pub(crate) fn answer_or_parse<'a>(
    query: &'a [u8],
    view: &View,
    transport: Transport,
    rng: &mut StdRng,
    out: &mut Vec<u8>,
) -> Decision<'a> {
    let mut parsed = match Query::parse(query) {
        Ok(parsed) => parsed,
        Err(Malformed::Ignore) => return Decision::Ignore,
        Err(Malformed::Answer(rcode)) => {
            wire::header_only(query, rcode, out);
            return Decision::Answered;
        }
    };
    let limit = transport.limit(&parsed);
    if parsed.edns.is_some_and(|edns| edns.version != 0) {
        Response::new(out, &parsed, limit, rcode::BADVERS).finish();
        return Decision::Answered;
    }
    let Some(records) = own_records(&parsed, view) else {
        let Some(rcode) = refusal(&parsed, view) else {
            if view.gate.as_ref().is_some_and(|gate| gate.is_enforced()) {
                parsed.keep_only_question();
            }
            return Decision::Forward(parsed);
        };
        Response::new(out, &parsed, limit, rcode).finish();
        return Decision::Answered;
    };
    let mut response = Response::new(out, &parsed, limit, rcode::NOERROR);
    match records {
        Records::Addresses(mut addresses) => {
            addresses.shuffle(rng);
            for address in addresses {
                response.address(TTL, address);
            }
        }
        Records::Pointer(name) => response.pointer(TTL, &name),
    }
    response.finish();
    Decision::Answered
}

enum Records {
    Addresses(Vec<IpAddr>),
    Pointer(String),
}

/// Returns the records for the queried name, or `None` if the name is unknown here.
fn own_records(query: &Query<'_>, view: &View) -> Option<Records> {
    let name = query.name.as_deref()?;
    if !matches!(query.qclass, CLASS_IN | qtype::ANY) {
        return None;
    }
    if query.qtype == qtype::PTR
        && let Some(address) = wire::reverse_address(name)
    {
        return view.reverse(&address).map(Records::Pointer);
    }
    // A known name without a record of the wanted type gets an empty answer: it is not forwarded.
    let wanted = |address: &IpAddr| match query.qtype {
        qtype::A => address.is_ipv4(),
        qtype::AAAA => address.is_ipv6(),
        other => other == qtype::ANY,
    };
    let known = |name: &str| {
        let mut addresses = view.lookup(name)?;
        addresses.retain(wanted);
        Some(Records::Addresses(addresses))
    };
    known(name)
        .or_else(|| known(service_owner(name)?).map(|_| Records::Addresses(Vec::new())))
        .or_else(|| {
            // With `ndots` set by the user, a single-label name is never sent to upstreams.
            let empty = view.ndots_set
                && !name.contains('.')
                && matches!(query.qtype, qtype::A | qtype::AAAA);
            empty.then(|| Records::Addresses(Vec::new()))
        })
}

/// Asks the view's gate about an outside name. Returns the rcode if the query must not be forwarded.
fn refusal(query: &Query<'_>, view: &View) -> Option<u8> {
    let mut name = query.name.as_deref().unwrap_or_default();
    if name.ends_with(SUFFIX) {
        return Some(rcode::NXDOMAIN);
    }
    let gate = view.gate.as_ref()?;
    if query.qtype == qtype::SRV && gate.permit(name) != Permission::Allowed {
        name = wire::srv_domain(name).unwrap_or(name);
    }
    let rcode = match gate.permit(name) {
        Permission::Allowed => return None,
        Permission::Audited => None,
        Permission::Refused => Some(rcode::REFUSED),
        Permission::NoSuchName => Some(rcode::NXDOMAIN),
    };
    failures::note_forbidden(&view.sandbox, query.bytes, name, rcode.is_some());
    rcode
}

/// Shows the view's gate a response about an outside name, before the client gets it.
pub(crate) fn admit(view: &View, response: &mut Vec<u8>) {
    let Some(gate) = &view.gate else { return };
    let Some(resolution) = Resolution::of(response) else {
        return;
    };
    if let Err(error) = gate.admit(&resolution) {
        tracing::debug!(%error, name = resolution.name, "cannot allow the addresses of a name");
        wire::turn_into_servfail(response);
    }
}
