//! The sizes of messages between nodes. Whatever the leader accepts can be stored and delivered.
//!
//! | message | limit | what keeps it there |
//! |---|---|---|
//! | a client's request | 4 MiB | the leader stores no spec above [`max_spec`] (`control/sizes.rs`) |
//! | an entry of the log | `raft_store::limits` | a service has two specs; a node joins no further network (`allocator/nodes.rs`) |
//! | a snapshot | none | it travels in parts, and has no deadline while they arrive |
//! | assignments, a listing | [`MAX_FROM_MANAGER`] | the swarm's budget of tasks (`task_budget.rs`) |
//! | task states, log lines | [`MAX_BATCH`] | the node splits them, and texts are cut to [`MAX_TEXT`] |
//! | a new session | 4 MiB | [`MAX_CLAIM_BYTES`] and [`fit_labels`] |
//! | a refusal | 16 KiB of headers | its text is cut to [`MAX_TEXT`] |

use std::cmp::Reverse;

use raft_store::limits::{MAX_ENTRY, MAX_EXTERNAL_ENTRY, MAX_MESSAGE};
use swarm_wire::pb;

/// The limit for a message from a manager, as on Docker's nodes. The first message of a node's assignments cannot be split.
pub const MAX_FROM_MANAGER: usize = i32::MAX as usize;
/// The size at which a node begins another message of task states, log lines or names.
pub const MAX_BATCH: usize = 256 << 10;
/// The limit for an error's text. In a header, each of its bytes may become three.
pub const MAX_TEXT: usize = 4 << 10;
/// The limit for the claims with which a node opens a session.
pub const MAX_CLAIM_BYTES: usize = MAX_MESSAGE / 2;
/// The limit for an engine's labels.
const MAX_LABELS: usize = max_spec(MAX_EXTERNAL_ENTRY) / 2;
/// What protobuf adds to an item of a list or a map, at most.
const FRAMING: usize = 16;

/// The bytes that one call of a worker may send or receive ahead. A heartbeat waits behind no more of them.
pub const WORKER_STREAM_WINDOW: u32 = 256 << 10;
/// The same for all calls of a connection. It has room for thousands whose readers have stalled, as that of `service logs` may.
pub const CONNECTION_WINDOW: u32 = 1 << 30;

const _: () = assert!(MAX_BATCH + MAX_ENTRY < MAX_MESSAGE);
const _: () = assert!(MAX_CLAIM_BYTES + MAX_ENTRY < MAX_MESSAGE);

/// Returns the limit for a spec. A service has its previous one too, and the rest of an entry is for what the leader adds.
pub const fn max_spec(max_entry: usize) -> usize {
    max_entry / 3
}

/// Cuts a text to [`MAX_TEXT`]. Both ends stay, because an error begins with what has failed and ends with why.
pub fn shorten(text: &mut String) {
    const GAP: &str = " [...] ";
    if text.len() > MAX_TEXT {
        let half = (MAX_TEXT - GAP.len()) / 2;
        let start = text.floor_char_boundary(half);
        let end = text.ceil_char_boundary(text.len() - half);
        *text = [&text[..start], GAP, &text[end..]].concat();
    }
}

pub fn shorten_status(status: &mut pb::TaskStatus) {
    shorten(&mut status.err);
    shorten(&mut status.message);
}

/// Splits a list into batches of at most `limit` bytes. An item that is larger is a batch by itself.
pub fn batches<T>(items: Vec<T>, limit: usize, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let size = size(&item) + FRAMING;
        bytes += size;
        match batches.last_mut() {
            Some(batch) if bytes <= limit => batch.push(item),
            _ => {
                bytes = size;
                batches.push(vec![item]);
            }
        }
    }
    batches
}

/// Removes the longest labels of a node's engine until the others fit. Returns how many it has removed.
pub fn fit_labels(description: &mut pb::NodeDescription) -> usize {
    let Some(engine) = &mut description.engine else {
        return 0;
    };
    let mut sizes = Vec::new();
    for (key, value) in &engine.labels {
        sizes.push((key.len() + value.len() + FRAMING, key.clone()));
    }
    sizes.sort_by_key(|(size, _)| Reverse(*size));
    let mut total: usize = sizes.iter().map(|(size, _)| size).sum();
    let mut removed = 0;
    for (size, key) in sizes {
        if total <= MAX_LABELS {
            break;
        }
        engine.labels.remove(&key);
        total -= size;
        removed += 1;
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends() {
        let mut text = format!("what: {}: why", "€".repeat(MAX_TEXT));
        shorten(&mut text);
        assert!(text.len() <= MAX_TEXT);
        assert!(text.starts_with("what: €") && text.ends_with("€: why"));
    }

    #[test]
    fn batches_keep_the_order_and_the_limit() {
        let batches = batches(vec![400, 400, 400, 5000, 1, 1], 1000, |size| *size);
        assert_eq!(batches, [&[400, 400][..], &[400], &[5000], &[1, 1]]);
    }

    #[test]
    fn only_the_longest_labels_are_removed() {
        let labels = [("a", 10), ("b", MAX_LABELS), ("c", MAX_LABELS / 2)];
        let labels = labels.map(|(key, size)| (key.to_owned(), "x".repeat(size)));
        let mut description = pb::NodeDescription::default();
        description.engine.get_or_insert_default().labels = labels.into();
        assert_eq!(fit_labels(&mut description), 1);
        assert!(description.engine.unwrap().labels.keys().eq(["a", "c"]));
    }
}
