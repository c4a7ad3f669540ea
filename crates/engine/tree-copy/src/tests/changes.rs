use std::io::{Read as _, Write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::fs::FallocateFlags;

use super::*;

fn random_path(root: &Path, rng: &mut StdRng) -> PathBuf {
    let mut path = root.to_owned();
    loop {
        path.push(["a", "a-", "b", "lost+found"][rng.random_range(0..4)]);
        if !path.is_dir() || rng.random_bool(0.2) {
            return path;
        }
    }
}

/// Tries one change. Many fail, because the path has another type.
fn mutate(root: &Path, rng: &mut StdRng) -> io::Result<()> {
    let path = random_path(root, rng);
    let other = random_path(root, rng);
    let limit = if rng.random_bool(0.02) {
        5 << 20
    } else {
        30_000
    };
    let offset = rng.random_range(0..limit);
    let bytes = vec![rng.random(); rng.random_range(0..limit) as usize];
    let open = || File::options().write(true).open(&path);
    match rng.random_range(0..14) {
        0 | 1 => fs::write(&path, bytes),
        2 | 3 => write_at(&path, offset, &bytes),
        4 => open()?.set_len(offset),
        5 => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(rustix::fs::fallocate(
                open()?,
                flags,
                offset,
                bytes.len() as u64,
            )?)
        }
        6 => disk::remove_dir_all(&path).and_then(|()| fs::create_dir(&path)),
        7 => disk::remove_dir_all(&path),
        8 => disk::rename(&path, &other, disk::Survives::Crash),
        9 | 10 => fs::hard_link(&path, &other),
        11 => symlink(format!("missing/{offset}"), &path),
        12 => fs::set_permissions(&path, fs::Permissions::from_mode(offset as u32 | 0o700)),
        _ if rng.random() => set_xattr(&path, "user.key", &offset.to_le_bytes()),
        _ => Ok(rustix::fs::lremovexattr(&path, "user.key")?),
    }
}

#[test]
fn random_changes_between_passes_arrive() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let fixture = Fixture::new("mkdir -p a/a a/b b");
        let mut pair = fixture.open();
        for pass in 0..6 {
            for _ in 0..rng.random_range(0..60) {
                let _ = mutate(&fixture.source, &mut rng);
            }
            pair.pass(pass == 5).unwrap();
        }
        fixture.assert_equal();
    }
}

#[test]
fn random_changes_during_early_passes_arrive() {
    let fixture = Fixture::new("mkdir -p a/a a/b b");
    let mut pair = fixture.open();
    let is_stopped = AtomicBool::new(false);
    let result = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut rng = StdRng::seed_from_u64(1);
            while !is_stopped.load(Ordering::Relaxed) {
                let _ = mutate(&fixture.source, &mut rng);
            }
        });
        let result = (0..20).try_for_each(|_| pair.pass(false).map(drop));
        is_stopped.store(true, Ordering::Relaxed);
        result
    });
    result.unwrap();
    pair.pass(true).unwrap();
    fixture.assert_equal();
}

#[test]
fn write_to_a_dirty_mapped_page_arrives() {
    const WRITER: &str = "import mmap, os, sys
page = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
while byte := os.read(0, 1):
    page[:1] = byte
    os.write(1, byte)";
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let fixture = Fixture::new("");
        let source = tempfile::tempdir_in(parent).unwrap();
        let file = source.path().join("file");
        fs::write(&file, "0").unwrap();
        let mut command = Command::new("python3");
        command
            .args(["-c", WRITER])
            .arg(&file)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut writer = command.spawn().unwrap();
        let mut pair = Pair::open(source.path(), &fixture.target);
        for (byte, is_last) in [(b"1", false), (b"2", false), (b"3", true)] {
            writer.stdin.as_ref().unwrap().write_all(byte).unwrap();
            writer
                .stdout
                .as_mut()
                .unwrap()
                .read_exact(&mut [0])
                .unwrap();
            pair.pass(is_last).unwrap();
            assert_eq!(fs::read(fixture.target.join("file")).unwrap(), byte);
        }
        writer.wait().unwrap();
    }
}

#[test]
fn change_during_the_last_pass_fails_both_sides() {
    /// A stream that changes a file whenever data is written to it.
    struct Disturbing(Vec<u8>, PathBuf);
    impl Write for Disturbing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if bytes.len() > 100_000 {
                fs::write(&self.1, "new")?;
            }
            self.0.write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let fixture = Fixture::new("echo -n old > early; head -c 500000 /dev/urandom > late");
    let mut stream = Disturbing(Vec::new(), fixture.source.join("early"));
    let mut sender = Sender::open(&fixture.source).unwrap();
    let text = sender.pass(&mut stream, true).unwrap_err().to_string();
    assert!(
        text.contains("early: changed during the last pass"),
        "{text}"
    );
    assert_eq!(
        receive(&fixture.target, &stream.0).unwrap_err().to_string(),
        text
    );
}

#[test]
fn replaced_source_fails_the_last_pass() {
    let fixture = Fixture::new("echo old > rows");
    let mut pair = fixture.open();
    pair.pass(false).unwrap();
    shell(
        fixture.dir.path(),
        "mv source aside && mkdir source && echo new > source/rows",
    );
    let error = pair.pass(true).unwrap_err().to_string();
    assert!(error.contains("was replaced"), "{error}");
}
