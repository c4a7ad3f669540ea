#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::os::unix::ffi::OsStrExt as _;

use disk::Mount;
use proptest::prelude::*;

fn read(table: &[u8]) -> std::io::Result<Vec<Mount>> {
    let process = tempfile::tempdir().unwrap();
    std::fs::write(process.path().join("mountinfo"), table).unwrap();
    disk::mounts(process.path())
}

#[test]
fn fields_are_found_and_decoded() {
    let table = br"42 27 0:4 net:[4026532177] /run/x rw - nsfs nsfs rw
43 27 0:5 / /a\040-\040b\134040 rw shared:1 master:2 - fuse.my\040fs  rw
";
    let mount = |root: &str, point: &str, file_system: &str, propagates| Mount {
        root: root.into(),
        point: point.into(),
        is_shared: propagates,
        is_slave: propagates,
        file_system: file_system.into(),
    };
    let expected = [
        mount("net:[4026532177]", "/run/x", "nsfs", false),
        mount("/", r"/a - b\040", "fuse.my fs", true),
    ];
    assert_eq!(read(table).unwrap(), expected);
}

/// A mount that is left out could be emptied with the directory above it.
#[test]
fn a_line_that_cannot_be_read_is_an_error() {
    for line in ["1 2 0:3 / /a rw", r"1 2 0:3 / /a\04 rw - ext4 a rw"] {
        let error = read(line.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("invalid line in "), "{error}");
    }
}

#[test]
fn the_kernels_own_table_is_read() {
    let mounts = disk::mounts("/proc/self").unwrap();
    let is_proc = |mount: &Mount| mount.point.as_os_str() == "/proc" && mount.file_system == "proc";
    assert!(mounts.iter().any(is_proc), "{mounts:?}");
}

proptest! {
    #[test]
    fn any_path_is_read_back(
        path in prop::collection::vec(prop::sample::select(&b" \t\n\r\\#-/0134a\xff"[..]), 1..20),
    ) {
        let mut line = b"1 2 0:3 / ".to_vec();
        for byte in &path {
            if b" \t\n\\".contains(byte) {
                line.extend(format!("\\{byte:03o}").bytes());
            } else {
                line.push(*byte);
            }
        }
        line.extend(b" rw - ext4 /dev/a rw\n");
        let mounts = read(&line).unwrap();
        prop_assert_eq!(mounts[0].point.as_os_str().as_bytes(), path);
    }
}
