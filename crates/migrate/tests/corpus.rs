//! Replays the committed fuzz corpus (`fuzz/corpus/migrate_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../fuzz/targets/migrate.rs"]
mod targets;

#[test]
fn bolt() {
    corpus::replay("migrate_bolt", targets::bolt);
}

/// A target that never gets past the checksum would find nothing.
#[test]
fn the_bolt_target_reaches_the_buckets() {
    let file = include_bytes!("../../../fuzz/corpus/migrate_bolt/nested-buckets");
    assert_eq!(migrate::fuzzing::bolt(file), None);
    let content = ["paged", "key", "value", "inline", "key", "value"].concat();
    let size = migrate::fuzzing::bolt(&targets::with_checksums(file));
    assert_eq!(size, Some(content.len()));
}
