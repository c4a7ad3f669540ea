//! Random trees, packed by GNU tar, bsdtar and Python in their formats, unpack to the same tree.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustix::fs::{CWD, FileType};

use crate::files::node::Node;
use crate::files::tree::walk;
use crate::image::layers::Layers;

const PYTHON: &str = r#"
import os, sys, tarfile
def with_xattrs(info):
    for key in os.listxattr(info.name, follow_symlinks=False):
        value = os.getxattr(info.name, key, follow_symlinks=False)
        info.pax_headers["SCHILY.xattr." + key] = value.decode("utf8", "surrogateescape")
    return info
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", format=getattr(tarfile, sys.argv[1])) as tar:
    tar.add(".", filter=with_xattrs)
"#;

/// Commands that write the current folder as a tar, and whether they keep extended attributes.
const PACKERS: [(&str, bool); 8] = [
    ("tar -cS --format=gnu . | gzip -1", false),
    (
        "tar -cS --format=posix --xattrs --xattrs-include='*' . | zstd -1",
        true,
    ),
    (
        "tar -cS --format=posix --sparse-version=0.1 . | xz -0",
        false,
    ),
    (
        "tar -cS --format=posix --sparse-version=0.0 . | bzip2 -1",
        false,
    ),
    ("bsdtar -cf - --format=pax $1 .", true),
    ("bsdtar -cf - --format=gnutar .", false),
    ("python3 -SE -c \"$0\" PAX_FORMAT", true),
    ("python3 -SE -c \"$0\" GNU_FORMAT", false),
];

#[derive(Clone, Debug)]
enum Kind {
    Folder,
    /// Bytes, each after a hole of so many pages.
    File(Vec<(u64, Vec<u8>)>),
    Symlink(Vec<u8>),
    Special(FileType, u32),
    HardLink,
    Whiteout,
    Opaque,
}

#[derive(Clone, Debug)]
struct Item {
    kind: Kind,
    name: Vec<u8>,
    /// Chooses the folder, and the target of a hard link.
    pick: usize,
    owner: u32,
    mode: u32,
    time: i64,
    xattr: Option<Vec<u8>>,
}

fn item() -> impl Strategy<Value = Item> {
    use prop::collection::vec;
    let byte = || prop::sample::select(&b"ab =\n\xc3\xa4\xff"[..]);
    let name = || prop_oneof![vec(byte(), 0..4), vec(byte(), 90..200)];
    let special = [
        FileType::Fifo,
        FileType::CharacterDevice,
        FileType::BlockDevice,
    ];
    let kind = prop_oneof![
        3 => Just(Kind::Folder),
        4 => vec((0..4_u64, vec(any::<u8>(), 0..700)), 0..30).prop_map(Kind::File),
        2 => name().prop_map(Kind::Symlink),
        2 => (prop::sample::select(special.to_vec()), 1..4000_u32).prop_map(|(k, n)| Kind::Special(k, n)),
        2 => Just(Kind::HardLink),
        1 => Just(Kind::Whiteout),
        1 => Just(Kind::Opaque),
    ];
    let owner = prop_oneof![0..2000_u32, 3_000_000..2_000_000_000_u32];
    let xattr = prop::option::of(vec(prop_oneof![Just(b'\n'), any::<u8>()], 1..40));
    (
        kind,
        name(),
        any::<usize>(),
        owner,
        0..0o10000_u32,
        1..1_i64 << 33,
        xattr,
    )
        .prop_map(|(kind, name, pick, owner, mode, time, xattr)| Item {
            kind,
            name,
            pick,
            owner,
            mode,
            time,
            xattr,
        })
}

/// Creates the tree: to be packed, or as the overlay file system needs it.
fn create(root: &Path, items: &[Item], as_layer: bool, with_xattrs: bool) {
    std::fs::create_dir(root).unwrap();
    let (mut folders, mut files) = (vec![root.to_owned()], Vec::<PathBuf>::new());
    let mut times = Vec::new();
    for (number, item) in items.iter().enumerate() {
        let folder = folders[item.pick % folders.len()].clone();
        let name = [number.to_string().as_bytes(), b"-", &item.name].concat();
        let named = |prefix: &[u8]| folder.join(OsString::from_vec([prefix, &name].concat()));
        let path = named(b"");
        let special =
            |kind, device| Node::create_special(CWD, path.as_os_str(), kind, device).unwrap();
        let node = match &item.kind {
            Kind::Folder => {
                folders.push(path.clone());
                Node::create_folder(CWD, path.as_os_str()).unwrap()
            }
            Kind::File(parts) => {
                let (node, file) = Node::create_file(CWD, path.as_os_str()).unwrap();
                let mut end = 0;
                for (pages, bytes) in parts {
                    file.write_all_at(bytes, end + pages * 4096).unwrap();
                    end += pages * 4096 + bytes.len() as u64;
                }
                file.set_len(end + item.pick as u64 % 2 * 20_000).unwrap();
                files.push(path.clone());
                node
            }
            Kind::Symlink(target) => {
                let target = OsString::from_vec([b"to", &target[..]].concat());
                Node::create_link(CWD, path.as_os_str(), &target).unwrap()
            }
            Kind::Special(kind, number) => {
                special(*kind, rustix::fs::makedev(*number, number * 50))
            }
            other => {
                match other {
                    Kind::Whiteout if as_layer => drop(special(FileType::CharacterDevice, 0)),
                    Kind::Whiteout => std::fs::write(named(b".wh."), "").unwrap(),
                    Kind::Opaque if as_layer => Node::open(CWD, &folder)
                        .unwrap()
                        .set_xattr("trusted.overlay.opaque", b"y")
                        .unwrap(),
                    Kind::Opaque => std::fs::write(folder.join(".wh..wh..opq"), "").unwrap(),
                    _ if files.is_empty() => {}
                    _ => std::fs::hard_link(&files[item.pick % files.len()], &path).unwrap(),
                }
                continue;
            }
        };
        node.set_owner_and_mode((item.owner, item.owner / 2), item.mode)
            .unwrap();
        if let (Some(value), Kind::Folder | Kind::File(_), true) =
            (&item.xattr, &item.kind, with_xattrs)
        {
            node.set_xattr("user.note", value).unwrap();
        }
        times.push((node, item.time));
    }
    for (node, time) in times {
        node.set_times(time).unwrap();
    }
}

fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let top = Node::open(CWD, root).unwrap();
    walk(&top, Path::new(""), |entry| {
        let (node, path) = (entry.node, root.join(entry.path));
        let file = path.symlink_metadata()?;
        let xattrs = ["user.note", "trusted.overlay.opaque"]
            .map(|key| node.xattr(key, &mut [0; 64]).map(<[u8]>::to_vec));
        let content = match node.kind() {
            FileType::RegularFile => format!(
                "{} {}",
                registry::digest(&std::fs::read(&path)?),
                file.nlink()
            ),
            FileType::Symlink => format!("{:?}", node.link_target()?),
            kind => format!("{kind:?} {}", file.rdev()),
        };
        let has_attributes = entry.depth > 0 && !crate::files::overlay::is_whiteout(&node.stat);
        let attributes =
            has_attributes.then(|| (file.mode(), file.uid(), file.gid(), file.mtime()));
        found.insert(
            entry.path.to_owned(),
            format!("{content} {attributes:?} {xattrs:?}"),
        );
        Ok(())
    })
    .unwrap();
    found
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        rng_seed: RngSeed::Fixed(29),
        max_shrink_iters: 40,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[lab::test(quick)]
    fn trees_of_all_packers_unpack_to_the_same_tree(mut items in prop::collection::vec(item(), 10..20), is_ascii: bool) {
        items.iter_mut().for_each(|item| item.name.retain(|byte| !is_ascii || byte.is_ascii()));
        // bsdtar 3.6 cuts the long name of a sparse file if it is not UTF-8.
        let sparse = if is_ascii { "--read-sparse" } else { "--no-read-sparse" };
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        create(&path("tree"), &items, false, true);
        create(&path("true"), &items, true, true);
        create(&path("false"), &items, true, false);
        let layers = Layers::open(path("layers")).unwrap();
        for (packer, keeps_xattrs) in PACKERS {
            let mut sh = Command::new("bash");
            sh.args(["-o", "pipefail", "-c", packer, PYTHON, sparse]).env("LC_ALL", "C.UTF-8");
            let packed = sh.current_dir(path("tree")).output().unwrap();
            prop_assert!(packed.status.success(), "{packer}: {}", String::from_utf8_lossy(&packed.stderr));
            let id = layers.add(packed.stdout.as_slice(), None).expect(packer);
            prop_assert_eq!(describe(&layers.diff(&id)), describe(&path(&keeps_xattrs.to_string())), "{}", packer);
            let mut again = Vec::new();
            layers.write_tar(&id, &mut again).unwrap();
            prop_assert_eq!(registry::digest(&again), id, "{}", packer);
        }
    }
}
