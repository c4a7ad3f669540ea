use super::*;
use crate::node::Kind;
use crate::tree::{MARKER, Tree};
use crate::wire::{Message, write_version};

/// Returns a stream of two passes, and a place in memory to receive it, where syncs cost nothing.
fn two_passes() -> (Vec<u8>, TempDir) {
    let fixture = Fixture::new("mkdir d; echo one > d/f; ln d/f g; ln -s g h");
    let mut sender = Sender::open(&fixture.source).unwrap();
    let mut stream = Vec::new();
    sender.pass(&mut stream, false).unwrap();
    shell(&fixture.source, "echo two > g; rm h");
    sender.pass(&mut stream, true).unwrap();
    (stream, tempfile::tempdir_in("/dev/shm").unwrap())
}

#[test]
fn cut_stream_fails_and_leaves_nothing() {
    let (stream, dir) = two_passes();
    let target = dir.path().join("target");
    for length in 0..stream.len() {
        let error = receive(&target, &stream[..length]).unwrap_err();
        assert_eq!(
            error.kind(),
            io::ErrorKind::UnexpectedEof,
            "{length}: {error}"
        );
        assert!(!target.exists());
    }
    receive(&target, &stream).unwrap();
}

#[test]
fn any_flipped_bit_fails_and_leaves_nothing() {
    let (stream, dir) = two_passes();
    let target = dir.path().join("target");
    for offset in 0..stream.len() {
        let mut stream = stream.clone();
        stream[offset] ^= 1 << (offset % 8);
        assert!(receive(&target, &stream).is_err(), "{offset}");
        assert!(!target.exists());
    }
}

#[test]
fn stream_cannot_reach_outside_the_target() {
    let fixture = Fixture::new("echo kept > file");
    let before = snapshot(&fixture.source);
    let attributes = Tree::open(&fixture.source)
        .unwrap()
        .root
        .attributes()
        .unwrap();
    let entry = |path: &str, kind| Message::Entry {
        path: path.into(),
        kind,
        attributes: attributes.clone(),
    };
    let link = |original: &str| Message::Link {
        path: "new".into(),
        original: original.into(),
    };
    let remove = |path: &str| Message::Remove { path: path.into() };
    let cases = [
        vec![entry("../../source/new", Kind::File)],
        vec![entry("..\0..\0source\0new", Kind::File)],
        vec![entry("to-dir\0new", Kind::File)],
        vec![
            entry("to-dir", Kind::Directory),
            entry("to-dir\0new", Kind::File),
        ],
        vec![entry("to-file", Kind::File)],
        vec![entry(MARKER, Kind::File)],
        vec![link("to-dir\0file")],
        vec![link("../../source/file")],
        vec![remove("to-dir\0file")],
        vec![remove("..")],
        vec![remove("")],
        vec![remove(MARKER)],
    ];
    for (index, case) in cases.into_iter().enumerate() {
        let mut messages = vec![
            Message::Start {
                is_file: false,
                total: 0,
                needed: 0,
            },
            entry("", Kind::Directory),
            entry("to-dir", Kind::Symlink("../../source".into())),
            entry("to-file", Kind::Symlink("../../source/file".into())),
        ];
        messages.extend(case);
        let mut stream = Vec::new();
        write_version(&mut stream).unwrap();
        messages
            .iter()
            .for_each(|message| message.write(&mut stream).unwrap());
        let error = receive(&fixture.target, &stream).unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::UnexpectedEof, "{index}");
        assert_eq!(snapshot(&fixture.source), before, "{index}");
    }
}
