use std::io::ErrorKind;

use super::*;
use crate::{is_incomplete, is_vacant};

#[test]
fn only_a_vacant_target_is_taken() {
    let cases = [
        ("", true),
        ("touch t", true),
        ("mkdir -p t/lost+found", true),
        ("mkdir -p t/old; touch t/.pontoon-incomplete", true),
        ("echo > t", false),
        ("mkdir -p t/lost+found/1", false),
        ("mkdir -p t/empty", false),
    ];
    for (script, expected) in cases {
        let fixture = Fixture::new(script);
        let target = fixture.source.join("t");
        let before = snapshot(&fixture.source);
        assert_eq!(is_vacant(&target).unwrap(), expected, "{script}");
        if !expected {
            assert_eq!(
                Receiver::open(&target).err().unwrap().kind(),
                ErrorKind::AlreadyExists
            );
            assert_eq!(snapshot(&fixture.source), before);
            continue;
        }
        let receiver = Receiver::open(&target).unwrap();
        assert!(is_incomplete(&target));
        assert!(!target.join("old").exists());
        assert_eq!(
            Receiver::open(&target).err().unwrap().kind(),
            ErrorKind::ResourceBusy
        );

        drop(receiver);
        assert!(!is_incomplete(&target));
        assert_eq!(target.exists(), !script.is_empty());
    }
}

#[test]
fn incomplete_source_is_refused() {
    assert!(Sender::open(&Fixture::new("touch .pontoon-incomplete").source).is_err());
}

#[test]
fn change_of_the_target_fails_the_verification() {
    for script in [
        "chmod 700 file",
        "rm file",
        "touch extra",
        "echo more >> file",
    ] {
        let fixture = Fixture::new("echo text > file");
        let mut pair = fixture.open();
        pair.pass(false).unwrap();
        shell(&fixture.target, script);
        assert!(pair.pass(true).is_err(), "{script}");
        assert!(is_incomplete(&fixture.target));
    }
}

/// Runs the test `name` again in a mount namespace of its own. Returns true only in there.
fn has_private_mounts(name: &str) -> bool {
    const INSIDE: &str = "TREE_COPY_PRIVATE_MOUNTS";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let unshare = Command::new("unshare").args(["--mount", "true"]).status();
    if !unshare.is_ok_and(|status| status.success()) {
        println!("skipped: no mount namespaces");
        return false;
    }
    let mut command = Command::new("unshare");
    command
        .arg("--mount")
        .arg(std::env::current_exe().unwrap())
        .arg(name)
        .env(INSIDE, "1");
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}");
    false
}

#[test]
fn mounts_and_limits_of_the_target_are_named() {
    if !has_private_mounts("mounts_and_limits_of_the_target_are_named") {
        return;
    }
    let fixture = Fixture::new(
        "mkdir small plain source source/inner; mount -t tmpfs -o size=20M none small; mount -t ramfs none plain",
    );
    let path = |name| fixture.source.join(name);
    let run = |script| shell(&fixture.source, script);
    let open = |target| Pair::open(&path("source"), &path(target));
    let assert_fails = |mut pair: Pair, expected| {
        let text = pair.pass(true).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    };

    let mut pair = open("small");
    pair.pass(false).unwrap();
    run("head -c 21M /dev/zero > source/file");
    assert_fails(pair, "small/file: No space left");
    assert_fails(open("small"), "needs 38 MiB, but only 20 MiB are free");
    assert_eq!(fs::read_dir(path("small")).unwrap().count(), 0);

    run("echo > source/file; mkdir small/lost+found");
    set_xattr(&path("source/file"), "user.key", b"value").unwrap();
    assert_fails(open("plain"), "plain/file: cannot set the xattr user.key");
    run("rm source/file; mount --bind source/inner source/inner");
    assert_fails(
        open("small"),
        "source/inner: another file system is mounted",
    );
    run("umount source/inner");
    open("small").pass(true).unwrap();
    run("test -d small/inner -a -d small/lost+found; umount small plain");
}
