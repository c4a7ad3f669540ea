use hickory_proto::op::{Message, MessageType, Query as Question, ResponseCode};
use hickory_proto::rr::rdata::{A, CNAME, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use proptest::prelude::*;

use super::*;

const S: Duration = Duration::from_secs(1);

fn name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

/// Returns a query for an A record.
fn message(asked: &str) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Question::query(name(asked), RecordType::A));
    message
}

fn reply(asked: &str, code: ResponseCode) -> Message {
    let mut reply = message(asked);
    reply.metadata.message_type = MessageType::Response;
    reply.metadata.response_code = code;
    reply
}

fn address(owner: &str, ttl: u32) -> Record {
    Record::from_rdata(name(owner), ttl, RData::A(A::new(192, 0, 2, 1)))
}

fn alias(owner: &str, ttl: u32) -> Record {
    Record::from_rdata(name(owner), ttl, RData::CNAME(CNAME(name("real.example."))))
}

fn soa_record(ttl: u32, minimum: u32) -> Record {
    let soa = SOA::new(
        name("ns.example."),
        name("who.example."),
        1,
        2,
        3,
        4,
        minimum,
    );
    Record::from_rdata(name("example."), ttl, RData::SOA(soa))
}

fn bytes(message: &Message) -> Vec<u8> {
    message.to_vec().unwrap()
}

fn insert(cache: &Cache, now: Instant, asked: &str, reply: &[u8]) {
    let query = bytes(&message(asked));
    let mut question = Vec::new();
    assert!(Query::parse(&query).unwrap().write_forwarded(&mut question));
    cache.insert(now, &question, reply);
}

fn get(cache: &Cache, now: Instant, asked: &str) -> Option<Message> {
    let query = bytes(&message(asked));
    let query = Query::parse(&query).unwrap();
    let (mut question, mut out) = (Vec::new(), Vec::new());
    query.write_forwarded(&mut question);
    cache
        .answer(now, &question, &query, 512, &mut out)
        .then(|| Message::from_vec(&out).unwrap())
}

/// Returns for how many seconds the reply is cached.
fn cached_seconds(reply: &Message) -> u64 {
    let (cache, now) = (Cache::default(), Instant::now());
    insert(&cache, now, "a.example.", &bytes(reply));
    let is_there =
        |seconds: u64| get(&cache, now + Duration::from_secs(seconds), "a.example.").is_some();
    let (mut low, mut high) = (0, 100_000);
    while low < high {
        let middle = (low + high) / 2;
        match is_there(middle) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    low
}

#[test]
fn a_reply_is_cached_for_its_shortest_ttl() {
    let mut good = reply("a.example.", ResponseCode::NoError);
    good.add_answer(alias("a.example.", 300));
    good.add_answer(address("real.example.", 60));
    assert_eq!(cached_seconds(&good), 60);
    good.add_additional(address("extra.example.", 20));
    assert_eq!(cached_seconds(&good), 20);
    good.add_answer(address("real.example.", 0));
    assert_eq!(cached_seconds(&good), 0);
    let mut forever = reply("a.example.", ResponseCode::NoError);
    forever.add_answer(address("a.example.", 2_000_000));
    assert_eq!(cached_seconds(&forever), 86_400);
    let mut nonsense = reply("a.example.", ResponseCode::NoError);
    nonsense.add_answer(address("a.example.", 1 << 31));
    assert_eq!(cached_seconds(&nonsense), 0);
}

/// RFC 2308: the SOA record says how long to cache that a name does not exist.
#[test]
fn negative_replies_are_cached_as_the_soa_record_says() {
    for code in [ResponseCode::NXDomain, ResponseCode::NoError] {
        let mut nothing = reply("a.example.", code);
        assert_eq!(cached_seconds(&nothing), 0, "there is no SOA record");
        nothing.add_authority(soa_record(120, 30));
        assert_eq!(cached_seconds(&nothing), 30);
        let mut nothing = reply("a.example.", code);
        nothing.add_answer(alias("a.example.", 10));
        assert_eq!(cached_seconds(&nothing), 0);
        nothing.add_authority(soa_record(20, 30));
        assert_eq!(cached_seconds(&nothing), 10);
        let mut nothing = reply("a.example.", code);
        nothing.add_authority(soa_record(20, 30));
        assert_eq!(cached_seconds(&nothing), 20);
        let mut nothing = reply("a.example.", code);
        nothing.add_authority(soa_record(86_400, 86_400));
        assert_eq!(cached_seconds(&nothing), 300);
    }
}

#[test]
fn failures_and_truncated_replies_are_not_cached() {
    for code in [
        ResponseCode::ServFail,
        ResponseCode::Refused,
        ResponseCode::FormErr,
        ResponseCode::NotImp,
    ] {
        let mut failure = reply("a.example.", code);
        failure.add_answer(address("a.example.", 60));
        assert_eq!(cached_seconds(&failure), 0);
    }
    let mut truncated = reply("a.example.", ResponseCode::NoError);
    truncated.add_answer(address("a.example.", 60));
    assert_eq!(cached_seconds(&truncated), 60);
    truncated.metadata.truncation = true;
    assert_eq!(cached_seconds(&truncated), 0);
}

#[test]
fn ttls_count_down_and_the_spelling_of_the_query_is_kept() {
    let (cache, now) = (Cache::default(), Instant::now());
    let mut good = reply("a.example.", ResponseCode::NoError);
    good.add_answer(alias("a.example.", 300));
    good.add_answer(address("real.example.", 60));
    insert(&cache, now, "a.example.", &bytes(&good));
    for (after, ttls) in [(0, [300, 60]), (1, [299, 59]), (59, [241, 1])] {
        let answer = get(&cache, now + after * S, "A.eXample.").unwrap();
        assert_eq!(
            answer.answers.iter().map(|r| r.ttl).collect::<Vec<_>>(),
            ttls
        );
        assert_eq!(answer.queries[0].name().to_ascii(), "A.eXample.");
    }
    assert!(get(&cache, now + 60 * S, "a.example.").is_none());
    assert!(get(&cache, now, "b.example.").is_none());
}

#[test]
fn the_size_is_limited_and_used_entries_stay() {
    let (cache, now) = (Cache::default(), Instant::now());
    let named = |n: u32| format!("n{n}.example.");
    let mut hits = 0;
    for n in 0..50_000 {
        let mut good = reply(&named(n), ResponseCode::NoError);
        good.add_answer(address(&named(n), 60));
        insert(&cache, now, &named(n), &bytes(&good));
        if n % 100 == 0 {
            hits += u32::from(get(&cache, now, &named(0)).is_some());
        }
    }
    assert_eq!(hits, 500);
    assert!(get(&cache, now, &named(49_999)).is_some() && get(&cache, now, &named(1)).is_none());
    let generations = cache.lock();
    for generation in [&generations.young, &generations.old] {
        let sizes = generation
            .entries
            .iter()
            .map(|(question, entry)| entry.size(question));
        assert_eq!(sizes.sum::<usize>(), generation.bytes);
        assert!(generation.bytes <= GENERATION + MAX_ENTRY + OVERHEAD);
    }
}

#[test]
fn each_list_of_servers_has_its_own_cache() {
    let upstream = |n: u8| Upstream {
        addr: ([198, 18, 0, n], 53).into(),
        from_host: true,
        interface: None,
    };
    let caches = Caches::default();
    let one = caches.get(&[upstream(1), upstream(2)]);
    assert!(Arc::ptr_eq(&one, &caches.get(&[upstream(1), upstream(2)])));
    assert!(!Arc::ptr_eq(&one, &caches.get(&[upstream(2), upstream(1)])));
    drop(one);
    assert_eq!(
        caches
            .0
            .lock()
            .values()
            .filter(|c| c.strong_count() > 0)
            .count(),
        0
    );
    caches.get(&[]);
    assert_eq!(caches.0.lock().len(), 1);
}

proptest! {
    /// A damaged reply is never cached beyond its lifetime, and the cached response has the right length and id.
    #[test]
    fn damaged_replies_are_cached_correctly_or_not_at_all(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        cut in any::<prop::sample::Index>(),
        after in 0u64..400,
    ) {
        let mut good = reply("a.example.", ResponseCode::NoError);
        good.add_answer(alias("a.example.", 300));
        good.add_answer(address("real.example.", 60));
        good.add_authority(soa_record(20, 30));
        let mut reply = bytes(&good);
        for (at, byte) in damage {
            let at = at.index(reply.len());
            reply[at] = byte;
        }
        reply.truncate(cut.index(reply.len() * 4).max(12));
        let (cache, now) = (Cache::default(), Instant::now());
        let query = bytes(&message("a.example."));
        let query = Query::parse(&query).unwrap();
        let (mut question, mut out) = (Vec::new(), Vec::new());
        query.write_forwarded(&mut question);
        cache.insert(now, &question, &reply);
        if let Some(lifetime) = Lifetime::of(&reply) {
            prop_assert!((1..=86_400).contains(&lifetime.ttl));
            let there = cache.answer(now + after as u32 * S, &question, &query, 65_535, &mut out);
            prop_assert_eq!(there, after < lifetime.ttl.into());
            if there {
                prop_assert_eq!(out.len(), reply.len());
                prop_assert_eq!(&out[..2], &query.bytes[..2]);
            }
        }
    }
}
