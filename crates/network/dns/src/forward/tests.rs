use std::time::Duration;

use proptest::prelude::*;
use rand::SeedableRng;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn upstream(n: u8) -> Upstream {
    Upstream {
        addr: ([198, 18, 0, n], 53).into(),
        from_host: true,
        interface: None,
    }
}

fn forwarder() -> Forwarder<u8> {
    Forwarder::new(StdRng::seed_from_u64(7))
}

/// Returns a query for an A record, with an OPT record like ours.
fn query(id: u16, name: &str) -> Vec<u8> {
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend_from_slice(&[1, 0, 0, 1, 0, 0, 0, 0, 0, 1]);
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.extend_from_slice(&[0, 0, 1, 0, 1, 0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    bytes
}

/// Creates a view with these upstreams. Each view has its own cache.
fn view(upstreams: &[Upstream]) -> View {
    View {
        upstreams: upstreams.to_vec(),
        ..View::default()
    }
}

fn ask(f: &mut Forwarder<u8>, now: Instant, client: u8, bytes: &[u8], view: &View) {
    let query = Query::parse(bytes).unwrap();
    let mut question = Vec::new();
    let shared = query.write_forwarded(&mut question);
    f.handle_query(now, client, &query, (&question, shared), view);
}

fn reply_to(query: &[u8], rcode: u8) -> Vec<u8> {
    let mut reply = query.to_vec();
    reply[2] |= 0x80;
    reply[3] = rcode;
    reply
}

fn sent(f: &mut Forwarder<u8>) -> Vec<Transmit> {
    std::iter::from_fn(|| f.poll_transmit()).collect()
}

fn replies(f: &mut Forwarder<u8>) -> Vec<(u8, Vec<u8>)> {
    std::iter::from_fn(|| f.poll_event())
        .map(|r| (r.client, r.bytes))
        .collect()
}

#[test]
fn only_the_id_changes_on_the_way() {
    let (mut f, now) = (forwarder(), Instant::now());
    let asked = query(0x1234, "example.org");
    ask(&mut f, now, 1, &asked, &view(&[upstream(1)]));
    let out = sent(&mut f);
    assert_eq!(out.len(), 1);
    assert_eq!(out[0].upstream, upstream(1));
    assert_eq!(out[0].bytes[2..], asked[2..]);
    f.handle_reply(now, upstream(1), &reply_to(&out[0].bytes, 0));
    assert_eq!(replies(&mut f), [(1, reply_to(&asked, 0))]);
    assert_eq!(f.poll_timeout(), None);
}

#[test]
fn the_next_upstream_is_asked_after_a_failure_or_the_timeout() {
    for rcode in [2, 4, 5] {
        let (mut f, now) = (forwarder(), Instant::now());
        let upstreams = [upstream(1), upstream(2), upstream(3), upstream(4)];
        ask(&mut f, now, 1, &query(7, "a.b"), &view(&upstreams));
        let first = sent(&mut f).remove(0);
        f.handle_reply(now, upstream(1), &reply_to(&first.bytes, rcode));
        assert_eq!(sent(&mut f)[0].upstream, upstream(2));
        f.handle_timeout(now + 2000 * MS);
        assert_eq!(sent(&mut f)[0].upstream, upstream(2));
        f.handle_timeout(now + 2700 * MS);
        assert_eq!(sent(&mut f)[0].upstream, upstream(3));
        f.handle_reply(now + 3100 * MS, upstream(2), &reply_to(&first.bytes, 0));
        f.handle_reply(now + 3200 * MS, upstream(3), &reply_to(&first.bytes, 3));
        assert_eq!(replies(&mut f), [(1, reply_to(&query(7, "a.b"), 3))]);
    }
}

#[test]
fn servfail_if_no_upstream_answers() {
    let (mut f, now) = (forwarder(), Instant::now());
    ask(&mut f, now, 1, &query(7, "a.b"), &view(&[]));
    let [(1, failure)] = &replies(&mut f)[..] else {
        panic!("no reply");
    };
    assert_eq!((&failure[..2], failure[3] & 15), (&[0u8, 7][..], 2));
    ask(&mut f, now, 2, &query(8, "a.b"), &view(&[upstream(1)]));
    let out = sent(&mut f).remove(0);
    f.handle_reply(now, upstream(1), &reply_to(&out.bytes, 5));
    assert_eq!(replies(&mut f)[0].1[3] & 15, 2);
    ask(&mut f, now, 3, &query(9, "a.b"), &view(&[upstream(1)]));
    f.handle_timeout(now + 5000 * MS);
    assert_eq!(replies(&mut f)[0].1[3] & 15, 2);
    assert_eq!(f.poll_timeout(), None);
}

#[test]
fn forged_replies_are_ignored() {
    let (mut f, now) = (forwarder(), Instant::now());
    ask(
        &mut f,
        now,
        1,
        &query(7, "bank.example"),
        &view(&[upstream(1)]),
    );
    let out = sent(&mut f).remove(0).bytes;
    let good = reply_to(&out, 0);
    let mut wrong_id = good.clone();
    wrong_id[0] ^= 1;
    let mut other_name = good.clone();
    other_name[13] = b'x';
    f.handle_reply(now, upstream(2), &good);
    for bad in [
        &wrong_id[..],
        &other_name,
        &out,
        &good[..11],
        &good[..20],
        &[],
    ] {
        f.handle_reply(now, upstream(1), bad);
    }
    assert_eq!(replies(&mut f), []);
    f.handle_reply(now, upstream(1), &good);
    assert_eq!(replies(&mut f).len(), 1);
    f.handle_reply(now, upstream(1), &good);
    assert_eq!(replies(&mut f), []);
}

/// An upstream sends forwarded queries back to us. In haproxy#2503 this caused 1,500 queries a second.
#[test]
fn a_forwarding_loop_ends() {
    let (mut f, now, view) = (forwarder(), Instant::now(), view(&[upstream(1)]));
    ask(&mut f, now, 1, &query(7, "loop.example"), &view);
    let mut total = 0;
    for ms in 0..6000 {
        f.handle_timeout(now + ms * MS);
        for transmit in sent(&mut f) {
            total += 1;
            ask(&mut f, now + ms * MS, 2, &transmit.bytes, &view);
        }
    }
    assert!(total <= 4, "{total}");
    assert_eq!(replies(&mut f).len(), 2);
    assert_eq!(f.poll_timeout(), None);
}

#[test]
fn beyond_the_limit_the_busiest_client_loses_its_oldest_query() {
    let (mut f, now) = (forwarder(), Instant::now());
    ask(
        &mut f,
        now,
        1,
        &query(1, "quiet.example"),
        &view(&[upstream(1)]),
    );
    let quiet = sent(&mut f).remove(0).bytes;
    for n in 0..3000 {
        ask(
            &mut f,
            now,
            2,
            &query(n, &format!("n{n}.example")),
            &view(&[upstream(1)]),
        );
    }
    assert_eq!(f.client_queries.len(), MAX_WAITING);
    assert_eq!(f.upstream_queries.len(), MAX_WAITING);
    let noisy = sent(&mut f);
    f.handle_reply(now, upstream(1), &reply_to(&quiet, 0));
    f.handle_reply(now, upstream(1), &reply_to(&noisy[0].bytes, 0));
    f.handle_reply(now, upstream(1), &reply_to(&noisy[2999].bytes, 0));
    let served: Vec<u8> = replies(&mut f).iter().map(|(client, _)| *client).collect();
    assert_eq!(served, [1, 2]);
}

/// Returns a reply with one address and a TTL of 60 seconds.
fn answer_to(query: &[u8]) -> Vec<u8> {
    let mut reply = reply_to(query, 0);
    reply[7] = 1;
    let question = reply.len() - 11;
    let record = b"\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\xc0\0\x02\x01";
    reply.splice(question..question, record.iter().copied());
    reply
}

/// Whether the view's cache has an answer to the query.
fn is_cached(view: &View, now: Instant, bytes: &[u8]) -> bool {
    let (query, mut question, mut out) = (Query::parse(bytes).unwrap(), Vec::new(), Vec::new());
    query.write_forwarded(&mut question)
        && view
            .cache
            .answer(now, &question, &query, query.udp_limit(), &mut out)
}

#[test]
fn equal_questions_are_forwarded_once_in_any_spelling() {
    let (mut f, now, view) = (forwarder(), Instant::now(), view(&[upstream(1)]));
    let (plain, loud) = (query(7, "a.example"), query(8, "A.Example"));
    ask(&mut f, now, 1, &plain, &view);
    ask(&mut f, now, 2, &loud, &view);
    // A cookie concerns only the client and us.
    let mut cookie = query(9, "a.example");
    let length = cookie.len();
    cookie[length - 1] = 12;
    cookie.extend_from_slice(&[0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8]);
    ask(&mut f, now, 3, &cookie, &view);
    let [transmit] = &sent(&mut f)[..] else {
        panic!("not one query");
    };
    assert_eq!(transmit.bytes[2..], plain[2..]);
    assert!(!is_cached(&view, now, &plain));
    f.handle_reply(now, upstream(1), &answer_to(&transmit.bytes));
    assert_eq!(
        replies(&mut f),
        [(1, answer_to(&plain)), (2, answer_to(&loud)), {
            let mut like_the_first = answer_to(&plain);
            like_the_first[1] = 9;
            (3, like_the_first)
        }]
    );
    assert!(is_cached(&view, now, &plain) && is_cached(&view, now, &loud));
    assert!(is_cached(&view, now + 59_999 * MS, &plain));
    assert!(!is_cached(&view, now + 60_000 * MS, &plain));
}

#[test]
fn replies_to_signed_queries_are_not_shared() {
    let (mut f, now, view) = (forwarder(), Instant::now(), view(&[upstream(1)]));
    // A signature is an additional record besides the OPT record.
    let mut signed = query(7, "a.example");
    signed[11] = 2;
    signed.extend_from_slice(&[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 0]);
    ask(&mut f, now, 1, &query(7, "a.example"), &view);
    ask(&mut f, now, 1, &signed, &view);
    let out = sent(&mut f);
    assert_eq!((out.len(), &out[1].bytes[2..]), (2, &signed[2..]));
    f.handle_reply(now, upstream(1), &answer_to(&out[1].bytes));
    assert!(!is_cached(&view, now, &signed) && !is_cached(&view, now, &query(7, "a.example")));
}

#[test]
fn views_share_neither_queries_nor_replies() {
    let (mut f, now) = (forwarder(), Instant::now());
    let (before, after) = (view(&[upstream(1)]), view(&[upstream(2)]));
    let asked = query(7, "a.example");
    ask(&mut f, now, 1, &asked, &before);
    ask(&mut f, now, 2, &asked, &after);
    let out = sent(&mut f);
    assert_eq!(
        out.iter().map(|t| t.upstream).collect::<Vec<_>>(),
        [upstream(1), upstream(2)]
    );
    f.handle_reply(now, upstream(1), &answer_to(&out[0].bytes));
    assert_eq!(replies(&mut f), [(1, answer_to(&asked))]);
    assert!(is_cached(&before, now, &asked) && !is_cached(&after, now, &asked));
    // After the first upstream query has ended, clients can still join the second one.
    ask(&mut f, now, 3, &asked, &after);
    assert_eq!(sent(&mut f), []);
}

#[test]
fn a_long_reply_is_truncated_for_clients_with_a_small_buffer() {
    let (mut f, now, view) = (forwarder(), Instant::now(), view(&[upstream(1)]));
    let mut small = query(7, "a.example");
    let at = small.len() - 8;
    small[at..at + 2].copy_from_slice(&600u16.to_be_bytes());
    ask(&mut f, now, 1, &small, &view);
    ask(&mut f, now, 2, &query(7, "a.example"), &view);
    let out = sent(&mut f).remove(0).bytes;
    let mut long = answer_to(&out);
    long[11] = 2;
    long.extend_from_slice(&[0, 0, 16, 0, 1, 0, 0, 0, 60, 3, 32]);
    long.extend_from_slice(&[0; 800]);
    f.handle_reply(now, upstream(1), &long);
    let [(1, cut), (2, whole)] = &replies(&mut f)[..] else {
        panic!("not two replies");
    };
    assert_eq!((cut[2] & 2, cut.len()), (2, small.len()));
    assert_eq!((whole[2] & 2, whole.len()), (0, long.len()));
}

#[test]
fn the_first_upstream_counts_again_as_soon_as_it_is_back() {
    let (mut f, now) = (forwarder(), Instant::now());
    let view = view(&[upstream(1), upstream(2)]);
    let asked = query(7, "a");
    ask(&mut f, now, 1, &asked, &view);
    f.handle_timeout(now + 4500 * MS);
    let last = sent(&mut f).pop().unwrap();
    assert_eq!(last.upstream, upstream(2));
    let later = now + 4501 * MS;
    f.handle_reply(later, upstream(2), &answer_to(&last.bytes));
    assert_eq!(replies(&mut f), [(1, answer_to(&asked))]);
    assert!(!is_cached(&view, later, &asked));
    ask(&mut f, later, 1, &asked, &view);
    assert_eq!(sent(&mut f)[0].upstream, upstream(1));
}

#[test]
fn unreachable_upstreams_are_skipped_at_once() {
    let (mut f, now) = (forwarder(), Instant::now());
    let view = view(&[upstream(1), upstream(2)]);
    ask(&mut f, now, 1, &query(7, "a"), &view);
    assert_eq!(sent(&mut f)[0].upstream, upstream(1));
    f.handle_unreachable(now + MS, upstream(1));
    assert_eq!(sent(&mut f)[0].upstream, upstream(2));
    f.handle_unreachable(now + 2 * MS, upstream(2));
    assert_eq!(replies(&mut f)[0].1[3] & 15, 2);
    assert_eq!(f.poll_timeout(), None);
}

#[derive(Clone, Debug)]
enum Step {
    Query {
        client: u8,
        id: u16,
        name: u8,
    },
    Reply {
        pick: prop::sample::Index,
        rcode: u8,
    },
    Garbage(Vec<u8>),
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0u8..4, 0u16..4, 0u8..8).prop_map(|(client, id, name)| Step::Query { client, id, name }),
        2 => (any::<prop::sample::Index>(), 0u8..6).prop_map(|(pick, rcode)| Step::Reply { pick, rcode }),
        1 => prop::collection::vec(any::<u8>(), 0..40).prop_map(Step::Garbage),
        1 => (0u64..1500).prop_map(Step::Wait),
    ]
}

proptest! {
    /// Each accepted query gets exactly one reply with its own id, and no state is left afterwards.
    #[test]
    fn every_query_gets_one_reply(steps in prop::collection::vec(step(), 0..120)) {
        let (mut f, mut now) = (forwarder(), Instant::now());
        let view = view(&[upstream(1), upstream(2)]);
        let mut open: BTreeSet<(u8, u16, u8)> = BTreeSet::new();
        let mut seen: Vec<Transmit> = Vec::new();
        for step in steps {
            match step {
                Step::Query { client, id, name } => {
                    ask(&mut f, now, client, &query(id, &format!("n{name}")), &view);
                    open.insert((client, id, name));
                }
                Step::Reply { pick, rcode } if !seen.is_empty() => {
                    let transmit = &seen[pick.index(seen.len())];
                    f.handle_reply(now, transmit.upstream, &reply_to(&transmit.bytes, rcode));
                }
                Step::Reply { .. } => {}
                Step::Garbage(bytes) => f.handle_reply(now, upstream(1), &bytes),
                Step::Wait(ms) => {
                    now += Duration::from_millis(ms);
                    f.handle_timeout(now);
                }
            }
            seen.extend(sent(&mut f));
            for (client, bytes) in replies(&mut f) {
                let id = u16::from_be_bytes([bytes[0], bytes[1]]);
                prop_assert!(open.remove(&(client, id, bytes[14] - b'0')));
            }
        }
        f.handle_timeout(now + 5000 * MS);
        f.handle_timeout(now + 10_000 * MS);
        for (client, bytes) in replies(&mut f) {
            let id = u16::from_be_bytes([bytes[0], bytes[1]]);
            prop_assert!(open.remove(&(client, id, bytes[14] - b'0')));
        }
        prop_assert!(open.is_empty());
        prop_assert!(f.upstream_queries.is_empty() && f.by_question.is_empty() && f.timers.is_empty());
        prop_assert!(f.client_queries.is_empty() && f.by_client.is_empty());
    }
}
