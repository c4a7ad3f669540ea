//! Fuzz targets for the `engine` and `engine-types` crates. No input may cause a panic, unlimited output, or a write outside
//! the intended directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use engine::{StdStream, fuzzing};
use engine_types::Filters;
use image_name::{Reference, canonical};
use sha2::{Digest, Sha256};

/// Maximum size of a decompressed layer in these tests.
const LIMIT: u64 = 1 << 20;

/// A path to which archives in the corpus try to write.
const OUTSIDE: &str = "/pontoon-was-here";

/// A temporary directory with the target directory `root` and a file beside it that must not be changed.
struct Sandbox(tempfile::TempDir);

impl Sandbox {
    fn new() -> Self {
        let sandbox = Self(tempfile::tempdir().expect("a directory"));
        fs::create_dir(sandbox.path("root")).expect("a directory");
        fs::write(sandbox.path("victim"), "safe").expect("a file");
        fs::set_permissions(sandbox.path("victim"), fs::Permissions::from_mode(0o640))
            .expect("a file");
        sandbox
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Checks that nothing was written outside the expected directories.
    fn check(&self, expected: &[&str]) {
        let victim = self.path("victim");
        assert_eq!(fs::read(&victim).expect("the victim"), b"safe");
        let metadata = victim.metadata().expect("the victim");
        assert_eq!((metadata.nlink(), metadata.mode() & 0o7777), (1, 0o640));
        let mut found: Vec<_> = fs::read_dir(self.0.path())
            .expect("the directory")
            .map(|entry| entry.expect("an entry").file_name())
            .collect();
        found.sort();
        assert_eq!(found, expected, "something was written outside");
        assert!(
            !Path::new(OUTSIDE).exists(),
            "something was written outside"
        );
    }
}

/// An image layer, compressed or not.
pub fn layer(data: &[u8]) {
    if let Some(tar) = fuzzing::plain(data, LIMIT) {
        assert!(tar.len() as u64 <= LIMIT);
        unpack(&tar);
    }
}

/// The entries of an image layer, each as `type ‖ mode ‖ name ‖ link ‖ content`, where the last three are preceded by their
/// length. The tar headers are created here, because mutated ones would not have valid checksums.
pub fn entries(mut data: &[u8]) {
    let mut tar = Vec::new();
    while let Some(([kind, mode], rest)) = data.split_first_chunk::<2>() {
        data = rest;
        let mut field = |most: usize| {
            let (length, rest) = data.split_first().unwrap_or((&0, &[]));
            let (field, rest) = rest.split_at(usize::from(*length).min(rest.len()));
            data = rest;
            &field[..field.len().min(most)]
        };
        let (name, link, content) = (field(100), field(100), field(255));
        tar.extend_from_slice(&header(*kind, *mode, name, link, content.len()));
        tar.extend_from_slice(content);
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar.extend_from_slice(&[0; 1024]);
    unpack(&tar);
}

fn header(kind: u8, mode: u8, name: &[u8], link: &[u8], size: usize) -> [u8; 512] {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::new(kind));
    header.set_mode(u32::from(mode) << 3 | 0o4);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    header.set_size(size as u64);
    // Written directly, because the `tar` crate refuses invalid names.
    let old = header.as_old_mut();
    old.name[..name.len()].copy_from_slice(name);
    old.linkname[..link.len()].copy_from_slice(link);
    header.set_cksum();
    *header.as_bytes()
}

fn unpack(tar: &[u8]) {
    // Skip sparse files: a few bytes can describe one of exabytes, which would fill the disk.
    if tar.chunks(512).any(|block| block.get(156) == Some(&b'S')) {
        return;
    }
    let sandbox = Sandbox::new();
    let (root, split) = (sandbox.path("root"), sandbox.path("split"));
    let unpacked = fuzzing::unpack_layer(tar, &root, &split);
    sandbox.check(&["root", "split", "victim"]);
    if unpacked.is_ok() {
        let again = fuzzing::assemble(&split, &root).expect("our own record");
        assert!(again == tar, "the layer could not be reassembled unchanged");
    }
}

/// A JSON file in an otherwise valid archive for `docker load`. The first byte selects manifest.json (0), index.json (1),
/// the image's configuration (2) or the OCI manifest (3).
pub fn load(data: &[u8]) {
    let Some((which, text)) = data.split_first() else {
        return;
    };
    let layer = [header(b'0', 0o64, b"f", b"", 0).as_slice(), &[0; 1024]].concat();
    let diff_id = hex::encode(Sha256::digest(&layer));
    let blob = |digit: &str| format!("blobs/sha256/{}", digit.repeat(64));
    let digest = |digit: &str| format!("sha256:{}", digit.repeat(64));
    let (c, d, e) = (digest("c"), digest("d"), digest("e"));
    let image = format!(r#"{{"os":"linux","rootfs":{{"diff_ids":["sha256:{diff_id}"]}}}}"#);
    let manifest = format!(
        r#"[{{"Config":"{}","RepoTags":["a:b"],"Layers":["{}"]}}]"#,
        blob("c"),
        blob("e")
    );
    let oci = format!(r#"{{"config":{{"digest":"{c}"}},"layers":[{{"digest":"{e}"}}]}}"#);
    let index = format!(r#"{{"manifests":[{{"digest":"{d}"}}]}}"#);
    let text_or = |at: u8, good: String| match which % 4 == at {
        true => text.to_vec(),
        false => good.into_bytes(),
    };
    let mut files = vec![
        (blob("c"), text_or(2, image)),
        (blob("d"), text_or(3, oci)),
        (blob("e"), layer),
        ("index.json".to_owned(), text_or(1, index)),
    ];
    if matches!(which % 4, 0 | 2) {
        files.push(("manifest.json".to_owned(), text_or(0, manifest)));
    }
    let mut tar = Vec::new();
    for (name, content) in files {
        tar.extend_from_slice(&header(b'0', 0o64, name.as_bytes(), b"", content.len()));
        tar.extend_from_slice(&content);
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar.extend_from_slice(&[0; 1024]);

    let sandbox = Sandbox::new();
    let found = fuzzing::load(&tar, &sandbox.path("layers"));
    sandbox.check(&["layers", "root", "victim"]);
    for (layers, names) in found.into_iter().flatten() {
        assert!(layers.iter().all(|(_, there)| *there), "a layer is missing");
        for name in names {
            assert_eq!(
                Reference::parse(&name).expect("its own name").tagged(),
                name
            );
        }
    }
}

/// A line of a container's log file.
pub fn log(data: &[u8]) {
    let Some((time, stream, ends, text)) = fuzzing::log_record(data) else {
        return;
    };
    if matches!(data[0], b'{' | 0) {
        // JSON has many ways to write the same record.
        return;
    }
    let stream = match stream {
        StdStream::Stderr => "stderr",
        _ => "stdout",
    };
    let tag = if ends { "F" } else { "P" };
    let mut again = format!("{time} {stream} {tag}").into_bytes();
    if again.len() < data.len() {
        again.push(b' ');
        again.extend(text);
    }
    assert_eq!(again, data);
}

/// An image reference.
pub fn reference(data: &[u8]) {
    let text = &*String::from_utf8_lossy(data);
    let parts = Reference::split(text);
    let Ok(reference) = Reference::parse(text) else {
        return;
    };
    assert_eq!(reference, parts);
    assert_eq!(canonical(&reference.to_string()), canonical(text));
    assert_eq!(
        Reference::parse(&reference.name())
            .expect("its own name")
            .name(),
        reference.name(),
        "a normalized name must stay the same"
    );
}

/// The `filters` parameter of a list request.
pub fn filters(data: &[u8]) {
    let Ok(filters) = serde_json::from_slice::<Filters>(data) else {
        return;
    };
    let values = filters.0.values().flatten();
    assert!(values.map(|value| value.len() + 1).sum::<usize>() <= data.len());
    let text = serde_json::to_vec(&filters.0).expect("strings");
    assert_eq!(
        serde_json::from_slice::<Filters>(&text).expect("our own text"),
        filters
    );
    let keys: Vec<&str> = filters.0.keys().map(String::as_str).collect();
    assert!(filters.validate(&keys).is_ok() || filters.0.values().any(Vec::is_empty));
    fuzzing::filter_values(&filters);
}
