use std::os::unix::net::UnixListener;

use rustix::fs::{Mode, OFlags, mkdirat, openat};

use super::*;
use crate::{digest, is_incomplete};

/// Encodes an ACL that lets the user 1234 read.
fn acl() -> Vec<u8> {
    let entries = [
        [1, 7, 0, 0],
        [2, 4, 1234, 0],
        [4, 5, 0, 0],
        [16, 5, 0, 0],
        [32, 0, 0, 0],
    ];
    [2, 0]
        .iter()
        .chain(entries.as_flattened())
        .copied()
        .flat_map(u16::to_le_bytes)
        .collect()
}

#[test]
fn every_kind_of_file_survives() {
    let fixture = Fixture::new(
        r"mkdir -p dir/empty lost+found; echo text > dir/file; ln dir/file link; : > $'\xff\n'; mkfifo fifo
        ln -s /nowhere symlink; ln -P symlink symlink2; head -c 7000000 /dev/urandom > large
        truncate -s 20M sparse; echo data | dd of=sparse bs=1M seek=9 conv=notrunc status=none
        touch -hd '1960-01-01 00:00:00.123456789' symlink dir",
    );
    let path = |name| fixture.source.join(name);
    UnixListener::bind(path("socket")).unwrap();
    if is_root() {
        shell(
            &fixture.source,
            "mknod char c 1 3; mknod block b 240 300; chown -h 12:34 . link symlink char",
        );
        let capability = [0x0200_0001, 0x400, 0, 0, 0].map(u32::to_le_bytes);
        set_xattr(
            &path("link"),
            "security.capability",
            capability.as_flattened(),
        )
        .unwrap();
        set_xattr(&path("symlink"), "trusted.key", b"value").unwrap();
    }
    set_xattr(&fixture.source, "user.empty", b"").unwrap();
    set_xattr(&path("dir"), "system.posix_acl_default", &acl()).unwrap();
    set_xattr(&path("large"), "system.posix_acl_access", &acl()).unwrap();
    shell(&fixture.source, "chmod 6755 link; chmod 3775 .");

    let mut pair = fixture.open();
    let first = pair.pass(false).unwrap();
    assert_eq!(first.bytes, first.total);
    assert!(is_incomplete(&fixture.target));
    shell(
        &fixture.source,
        "mv fifo dir/inherits-no-acl; fallocate -p -o 1M -l 3M large",
    );
    write_at(&path("large"), 5_000_000, b"changed").unwrap();
    assert_eq!(pair.pass(true).unwrap().bytes, 4096);
    drop(pair);

    fixture.assert_equal();
    let stored = |name| fixture.target.join(name).metadata().unwrap().blocks() * 512;
    assert!(stored("sparse") < 100_000);
    assert!(stored("large") < 4_000_000);
    assert_eq!(digest(&fixture.source).unwrap(), None);
}

#[test]
fn tree_may_be_deeper_than_path_max() {
    let fixture = Fixture::new("");
    let name = "d".repeat(40);
    let descend = |root: &Path| {
        let step = |dir, _| {
            let _ = mkdirat(&dir, &name, Mode::RWXU);
            File::from(openat(&dir, &name, OFlags::DIRECTORY, Mode::empty()).unwrap())
        };
        (0..250).fold(File::open(root).unwrap(), step)
    };
    rustix::fs::symlinkat("bottom", descend(&fixture.source), "link").unwrap();
    fixture.open().pass(true).unwrap();
    let found = rustix::fs::readlinkat(descend(&fixture.target), "link", Vec::new());
    assert_eq!(found.unwrap(), c"bottom");
}

#[test]
fn file_or_directory_replaces_any_vacant_target() {
    let fixture = Fixture::new("echo one > file; mkdir dir; echo two > dir/file");
    for source in ["file", "dir"].map(|name| fixture.source.join(name)) {
        for script in ["", "touch target", "mkdir target"] {
            let parent = Fixture::new(script);
            let target = parent.source.join("target");
            let mut pair = Pair::open(&source, &target);
            pair.pass(false).unwrap();
            assert!(is_incomplete(&target));
            shell(&fixture.source, "sed -i s/^/x/ file dir/file");
            pair.pass(true).unwrap();
            drop(pair);
            assert_eq!(snapshot(&source), snapshot(&target));
            assert_eq!(fs::read_dir(&parent.source).unwrap().count(), 1);
        }
    }
}

#[test]
fn digest_covers_names_types_and_contents() {
    let of = |script| digest(&Fixture::new(script).source).unwrap().unwrap();
    assert_eq!(
        of("echo a > f"),
        of("echo a > f; chmod 700 f; touch -d @1 f; mkdir lost+found")
    );
    let scripts = [
        "",
        "echo a > f",
        "echo b > f",
        "echo a > g",
        ": > f",
        "mkdir f",
        "ln -s a f",
        "ln -s b f",
    ];
    let digests = std::collections::HashSet::from(scripts.map(of));
    assert_eq!(digests.len(), scripts.len());
}
