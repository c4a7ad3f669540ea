//! Tests of unpacking, with ordinary and hostile archives, and of restoring the tar of a layer.

use std::io::Read;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use proptest::prelude::*;

use super::layers::Layers;
use crate::archive::unpack::{Options, unpack};
use crate::files::root::Root;
use crate::files::testing::{folder_in_memory, with_small_stack};

/// One entry of a test archive.
#[derive(Clone, Debug)]
enum Entry {
    Dir(String),
    File(String, Vec<u8>),
    Symlink(String, String),
    Link(String, String),
}

fn archive(entries: &[Entry]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for entry in entries {
        let (kind, path, target, data) = match entry {
            Entry::Dir(path) => (tar::EntryType::Directory, path, None, &[][..]),
            Entry::File(path, data) => (tar::EntryType::Regular, path, None, data.as_slice()),
            Entry::Symlink(path, to) => (tar::EntryType::Symlink, path, Some(to), &[][..]),
            Entry::Link(path, to) => (tar::EntryType::Link, path, Some(to), &[][..]),
        };
        let mut header = tar::Header::new_ustar();
        // Set by hand, because the tar crate refuses to write hostile paths.
        let old = header.as_old_mut();
        old.name[..path.len()].copy_from_slice(path.as_bytes());
        if let Some(target) = target {
            old.linkname[..target.len()].copy_from_slice(target.as_bytes());
        }
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        header.set_size(data.len() as u64);
        header.set_cksum();
        tar.append(&header, data).unwrap();
    }
    tar.into_inner().unwrap()
}

fn file(path: &str, data: &str) -> Entry {
    Entry::File(path.to_owned(), data.as_bytes().to_vec())
}

fn link(path: &str, to: &str) -> Entry {
    Entry::Symlink(path.to_owned(), to.to_owned())
}

fn hard(path: &str, to: &str) -> Entry {
    Entry::Link(path.to_owned(), to.to_owned())
}

fn extract(tar: &[u8], into: &Path) -> std::io::Result<()> {
    let root = Root::open(into)?;
    let options = Options {
        prefix: Path::new(""),
        whiteouts: true,
        split: None,
        owner: None,
        keep_folders: false,
    };
    unpack(tar, &root, options).map(drop)
}

/// Unpacks an archive beside a file that must not change. Returns whether unpacking succeeded.
fn unpack_beside_victim(entries: &[Entry]) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    std::fs::create_dir(&root).unwrap();
    std::fs::write(dir.path().join("victim"), "safe").unwrap();
    let result = extract(&archive(entries), &root);
    assert_eq!(std::fs::read(dir.path().join("victim")).unwrap(), b"safe");
    let mut beside: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    beside.sort();
    assert_eq!(beside, ["root", "victim"], "something was created outside");
    // Through a hard link, a later write could change the victim.
    assert_eq!(dir.path().join("victim").metadata().unwrap().nlink(), 1);
    result.is_ok()
}

#[lab::test(quick)]
fn no_path_or_link_leads_out() {
    assert!(!unpack_beside_victim(&[file("../victim", "evil")]));
    assert!(!unpack_beside_victim(&[file("a/../../victim", "evil")]));
    assert!(unpack_beside_victim(&[file("/victim", "inside")]));
    // Resolved as in a chroot: `up` points at the root itself.
    assert!(unpack_beside_victim(&[
        link("up", ".."),
        file("up/victim", "evil")
    ]));
    assert!(unpack_beside_victim(&[
        link("up", "/"),
        file("up/victim", "evil")
    ]));
    assert!(!unpack_beside_victim(&[
        link("victim-link", "../victim"),
        file("victim-link/x", "evil")
    ]));
    assert!(unpack_beside_victim(&[
        link("l", "../victim"),
        file("l", "replaces the link")
    ]));
    assert!(!unpack_beside_victim(&[hard("mine", "../victim")]));
    assert!(!unpack_beside_victim(&[
        link("up", ".."),
        hard("mine", "up/victim")
    ]));
    assert!(!unpack_beside_victim(&[
        link("a", "b"),
        link("b", "a"),
        file("a/x", "loop")
    ]));
    assert!(!unpack_beside_victim(&[
        link("fd", "/proc/self/cwd"),
        file("fd/x", "evil")
    ]));
}

#[lab::test(quick)]
fn whiteouts_are_converted_for_the_overlay_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let tar = archive(&[
        Entry::Dir("d".to_owned()),
        file("d/.wh..wh..opq", ""),
        file("d/.wh.gone", ""),
        file("d/kept", "x"),
        file("d/.wh.kept", ""),
        file(".wh..", ""),
    ]);
    extract(&tar, dir.path()).unwrap();
    let gone = dir.path().join("d/gone").symlink_metadata().unwrap();
    assert!(gone.file_type().is_char_device() && gone.rdev() == 0);
    assert_eq!(std::fs::read(dir.path().join("d/kept")).unwrap(), b"x");
    let mut value = [0; 8];
    let length = rustix::fs::getxattr(
        dir.path().join("d"),
        "trusted.overlay.opaque",
        &mut value[..],
    )
    .unwrap();
    assert_eq!(&value[..length], b"y");
}

#[lab::test(quick)]
fn a_layers_tar_is_restored_byte_for_byte() {
    let dir = tempfile::tempdir().unwrap();
    let layers = Layers::open(dir.path().join("layers")).unwrap();
    let big: String = "0123456789abcdef".repeat(20_000);
    let mut tar = archive(&[
        Entry::Dir("d".to_owned()),
        file("d/big", &big),
        file("empty", ""),
        hard("again", "d/big"),
        link("l", "d/big"),
        file("odd", "x"),
    ]);
    tar.extend([0; 4096]);
    let mut packed = flate2::read::GzEncoder::new(tar.as_slice(), flate2::Compression::fast());
    let mut gzip = Vec::new();
    packed.read_to_end(&mut gzip).unwrap();
    let diff_id = layers.add(gzip.as_slice(), None).unwrap();
    let mut again = Vec::new();
    layers.write_tar(&diff_id, &mut again).unwrap();
    assert!(again == tar, "the tar differs");
    assert_eq!(layers.add(tar.as_slice(), Some(&diff_id)).unwrap(), diff_id);
    let other = format!("sha256:{}", "0".repeat(64));
    let error = layers.add(tar.as_slice(), Some(&other)).unwrap_err();
    assert!(error.message.contains("invalid diffID"), "{error}");
    assert_eq!(layers.meta(&diff_id).unwrap().tar_size, tar.len() as u64);
    assert_eq!(layers.sweep(&Default::default()), [diff_id]);
    crate::files::trash::wait();
    assert_eq!(
        std::fs::read_dir(dir.path().join("layers"))
            .unwrap()
            .count(),
        0
    );
}

/// Regression: the restored tar had the second content in place of the first one, and so another digest.
#[lab::test(quick)]
fn a_layer_with_a_duplicate_path_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let layers = Layers::open(dir.path().join("layers")).unwrap();
    let add = |entries: &[Entry]| layers.add(archive(entries).as_slice(), None);
    let error = add(&[file("f", "one"), file("./f", "two")]).unwrap_err();
    assert!(
        error.message.contains("duplicates of file paths"),
        "{error}"
    );
    let dir = || Entry::Dir("d".to_owned());
    add(&[dir(), file("d/.wh.f", ""), file("d/f", "kept"), dir()]).unwrap();
}

#[lab::test(quick)]
fn an_entry_whose_name_ends_with_a_slash_is_a_folder() {
    let dir = tempfile::tempdir().unwrap();
    extract(&archive(&[file("d/", ""), file("d/f", "x")]), dir.path()).unwrap();
    assert_eq!(std::fs::read(dir.path().join("d/f")).unwrap(), b"x");
}

#[lab::test(quick)]
fn a_layer_may_end_early_after_an_entry_but_not_inside_one() {
    let dir = tempfile::tempdir().unwrap();
    let layers = Layers::open(dir.path().to_owned()).unwrap();
    let tar = archive(&[file("f", "text")]);
    for length in [516, 600, 1024, 1536, 1600] {
        let id = layers.add(&tar[..length], None).unwrap();
        assert_eq!(std::fs::read(layers.diff(&id).join("f")).unwrap(), b"text");
        let mut again = Vec::new();
        layers.write_tar(&id, &mut again).unwrap();
        assert_eq!(again, tar[..length]);
    }
    for cut in [&tar[..100], &tar[..514], &[&tar[..1536], &tar[..]].concat()] {
        layers.add(cut, None).unwrap_err();
    }
    let skippable = [0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
    let zstd = [&skippable[..], &zstd::encode_all(&tar[..], 1).unwrap()].concat();
    assert_eq!(layers.add(&zstd[..], None).unwrap(), registry::digest(&tar));
}

#[test]
fn endless_metadata_is_refused() {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNULongName);
    header.set_size(1 << 40);
    header.set_cksum();
    let stream = header.as_bytes().as_slice().chain(std::io::repeat(b'a'));
    let dir = tempfile::tempdir().unwrap();
    let root = Root::open(dir.path()).unwrap();
    let options = Options {
        prefix: Path::new(""),
        whiteouts: true,
        split: None,
        owner: None,
        keep_folders: false,
    };
    let error = unpack(stream, &root, options).unwrap_err();
    assert!(error.to_string().contains("too much metadata"), "{error}");
}

#[test]
fn endless_padding_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let layers = Layers::open(dir.path().join("layers")).unwrap();
    let error = layers.add(std::io::repeat(0), None).unwrap_err();
    assert!(error.message.contains("after the archive's end"), "{error}");
}

#[test]
fn a_file_that_cannot_fit_is_refused_before_it_is_written() {
    let mut header = tar::Header::new_gnu();
    header.set_path("huge").unwrap();
    header.set_size(1 << 60);
    header.set_cksum();
    let dir = tempfile::tempdir().unwrap();
    let error = extract(header.as_bytes(), dir.path()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
}

#[lab::test(quick)]
fn a_refused_layer_with_deep_folders_is_removed_with_a_small_stack() {
    // Each link is a short name for the deepest folder so far.
    let mut entries = vec![link("0", ".")];
    for step in 0..39 {
        let deeper = format!("{step}/{}", "d/".repeat(45));
        entries.push(Entry::Dir(deeper.clone()));
        entries.push(link(&(step + 1).to_string(), &deeper));
    }
    let dir = folder_in_memory();
    let layers = Layers::open(dir.path().to_owned()).unwrap();
    let tar = archive(&entries);
    let error = with_small_stack(|| layers.add(tar.as_slice(), Some("other"))).unwrap_err();
    assert!(error.message.contains("invalid diffID"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// Runs `docker load` on an archive with the given files. Returns the error.
fn load_error(entries: &[Entry]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let layers = Layers::open(dir.path().join("layers")).unwrap();
    let loaded = super::load::load(&layers, archive(entries).as_slice(), &[]);
    loaded.err().unwrap().message
}

#[lab::test(quick)]
fn an_archive_cannot_name_one_large_configuration_without_end() {
    let manifest = format!("[{}]", [r#"{"Config":"c"}"#; 20].join(","));
    let config = format!(r#"{{"comment":"{}"}}"#, "x".repeat(8 << 20));
    let error = load_error(&[file("manifest.json", &manifest), file("c", &config)]);
    assert!(error.contains("larger than 128 MiB"), "{error}");
}

fn part() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "..", ".", ".wh.a", ".wh..wh..opq", "victim"])
        .prop_map(str::to_owned)
}

fn path() -> impl Strategy<Value = String> {
    (any::<bool>(), prop::collection::vec(part(), 1..4)).prop_map(|(absolute, parts)| {
        format!("{}{}", if absolute { "/" } else { "" }, parts.join("/"))
    })
}

fn any_entry() -> impl Strategy<Value = Entry> {
    prop_oneof![
        path().prop_map(Entry::Dir),
        (path(), prop::collection::vec(any::<u8>(), 0..20)).prop_map(|(p, d)| Entry::File(p, d)),
        (path(), path()).prop_map(|(p, t)| Entry::Symlink(p, t)),
        (path(), path()).prop_map(|(p, t)| Entry::Link(p, t)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[lab::test(quick)]
    fn no_generated_archive_leads_out(entries in prop::collection::vec(any_entry(), 1..12)) {
        unpack_beside_victim(&entries);
    }

    #[test]
    fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..2048)) {
        let dir = tempfile::tempdir().unwrap();
        let _ = extract(&bytes, dir.path());
    }
}
