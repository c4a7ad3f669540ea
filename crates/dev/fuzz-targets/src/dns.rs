//! Fuzz targets for the `dns` crate. No input may cause a panic, and hickory must be able to decode every response.

use std::{collections::BTreeMap, net::IpAddr};

use dns::{Listing, NetworkView, Outcome, Transport, View, Zone, answer, fuzzing};
use hickory_proto::op::{Message, MessageType};
use rand::{SeedableRng, rngs::StdRng};

/// Returns a view with names that have IPv4 and IPv6 addresses, more addresses than fit into a datagram, and a name too long
/// to be encoded.
fn view(ndots_set: bool) -> View {
    let web = ["10.1.0.2", "fd00::2"].map(|ip| ("web".to_owned(), ip.parse().expect("an address")));
    let many = (1..=200).map(|n| ("many".to_owned(), IpAddr::from([10, 3, 0, n])));
    let listing = Listing {
        names: web.into_iter().chain(many).collect(),
        pointers: vec![
            (IpAddr::from([10, 1, 0, 2]), "web".to_owned()),
            (IpAddr::from([10, 1, 0, 3]), "x".repeat(64)),
        ],
    };
    View {
        networks: vec![NetworkView {
            zone: Zone::new("net", [listing]).into(),
            links: BTreeMap::from([("db".to_owned(), "web".to_owned())]),
            ..NetworkView::default()
        }],
        ndots_set,
        ..View::default()
    }
}

fn ask(query: &[u8], view: &View, transport: Transport) -> (Outcome, Vec<u8>) {
    let mut out = Vec::new();
    let mut rng = StdRng::seed_from_u64(1);
    let outcome = answer(query, view, transport, &mut rng, &mut out);
    (outcome, out)
}

/// Answers a query. The input is `flags ‖ query`; flag 1 selects TCP, flag 2 means that the user set `ndots`.
pub fn query(data: &[u8]) {
    let Some((flags, query)) = data.split_first() else {
        return;
    };
    let transport = match flags & 1 {
        0 => Transport::Udp,
        _ => Transport::Tcp,
    };
    let view = view(flags & 2 != 0);
    let (outcome, out) = ask(query, &view, transport);
    match outcome {
        Outcome::Ignore => assert!(query.len() < 12 || query[2] & 0x80 != 0),
        Outcome::Forward => assert!(query.len() >= 17),
        Outcome::Answer => {
            let message = Message::from_vec(&out).expect("hickory decodes it");
            assert_eq!(message.metadata.message_type, MessageType::Response);
            assert_eq!(out[..2], query[..2], "the id differs");
            if transport == Transport::Udp {
                assert!(out.len() <= if message.edns.is_some() { 65_507 } else { 512 });
            }
            assert!(out.len() <= usize::from(u16::MAX));
            let (again, _) = ask(&out, &view, transport);
            assert_eq!(
                again,
                Outcome::Ignore,
                "two resolvers must not answer each other"
            );
        }
    }
}

/// Matches a reply to a query. The input is `u16 length ‖ query ‖ reply`.
pub fn reply(data: &[u8]) {
    let Some(([high, low], rest)) = data.split_first_chunk::<2>() else {
        return;
    };
    let length = usize::from(u16::from_be_bytes([*high, *low])).min(rest.len());
    let (query, reply) = rest.split_at(length);
    if ask(query, &view(false), Transport::Tcp).0 != Outcome::Forward {
        return;
    }
    if fuzzing::is_reply_to(query, reply) {
        assert_eq!(reply[..2], query[..2], "the id differs");
        assert_ne!(reply[2] & 0x80, 0, "the QR flag is missing");
    }
    assert!(!fuzzing::is_reply_to(query, query));
    let failure = fuzzing::servfail(query);
    assert!(fuzzing::is_reply_to(query, &failure));
    Message::from_vec(&failure).expect("hickory decodes it");
}

/// Answers from the cache. The input is `u16 seconds ‖ u16 length ‖ query ‖ reply`: the reply was cached that many seconds
/// ago.
pub fn cache(data: &[u8]) {
    let Some(([s1, s0, l1, l0], rest)) = data.split_first_chunk::<4>() else {
        return;
    };
    let seconds = u32::from(u16::from_be_bytes([*s1, *s0]));
    let length = usize::from(u16::from_be_bytes([*l1, *l0])).min(rest.len());
    let (query, reply) = rest.split_at(length);
    let Some(out) = fuzzing::cached(query, reply, seconds) else {
        return;
    };
    assert_eq!(out[..2], query[..2], "the id differs");
    assert_ne!(out[2] & 0x80, 0, "the QR flag is missing");
    if out[2] & 0x02 != 0 {
        assert!(out.len() <= 512 && reply.len() > 512);
        Message::from_vec(&out).expect("hickory decodes it");
        return;
    }
    assert_eq!(out.len(), reply.len());
    let Ok(before) = Message::from_vec(reply) else {
        return;
    };
    let after = Message::from_vec(&out).expect("hickory decodes it");
    for (before, after) in [
        (&before.answers, &after.answers),
        (&before.authorities, &after.authorities),
        (&before.additionals, &after.additionals),
    ] {
        for (before, after) in before.iter().zip(after) {
            assert_eq!(before.ttl - seconds, after.ttl);
            assert!(after.ttl > 0, "cached for too long");
        }
    }
}
