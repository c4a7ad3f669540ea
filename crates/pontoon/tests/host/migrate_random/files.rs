//! Writes random files, and describes file trees so that they can be compared.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hasher as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, llistxattr, lsetxattr, mknodat};

use crate::common::random::Random;

/// `cap_net_bind_service=ep`, which the kernel drops when a file's owner is set.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Creates, replaces and deletes entries of a folder. There are few names, so that a container
/// meets those of its image, and leaves whiteouts and opaque folders.
pub fn scribble(folder: &Path, random: &mut Random) {
    fs::create_dir_all(folder).unwrap();
    set_metadata(folder, random);
    for _ in 0..4 {
        let path = folder.join(random.pick(&["a", "b", ".hidden", "two words", "größe"]));
        match path.symlink_metadata() {
            Ok(old) if old.is_dir() => fs::remove_dir_all(&path).unwrap(),
            Ok(_) => fs::remove_file(&path).unwrap(),
            Err(_) => {}
        }
        match random.below(8) {
            0 | 1 => {}
            2 => symlink(random.pick(&["rows", "/nowhere"]), &path).unwrap(),
            3 => mknodat(CWD, &path, FileType::Fifo, Mode::RUSR, 0).unwrap(),
            4 => write(&path, random),
            _ => {
                fs::create_dir(&path).unwrap();
                set_metadata(&path, random);
                let file = path.join(random.below(1000).to_string());
                write(&file, random);
                fs::hard_link(file, path.join("link")).unwrap();
            }
        }
    }
    write(&folder.join("rows"), random);
}

/// Writes somewhere into a file, which may leave a hole.
fn write(path: &Path, random: &mut Random) {
    // In a sticky folder, `fs.protected_regular` refuses `O_CREAT` for another user's file.
    let file = File::options()
        .create(!path.exists())
        .truncate(false)
        .write(true)
        .open(path);
    let text = random.below(1_000_000).to_string().repeat(100);
    let offset = random.below(20_000) as u64;
    file.unwrap().write_all_at(text.as_bytes(), offset).unwrap();
    set_metadata(path, random);
    if random.one_in(3) {
        lsetxattr(
            path,
            "security.capability",
            &CAPABILITY,
            XattrFlags::empty(),
        )
        .unwrap();
    }
}

fn set_metadata(path: &Path, random: &mut Random) {
    let ids = [Some(0), Some(999), Some(100_000)];
    lchown(path, random.pick(&ids), random.pick(&ids)).unwrap();
    let mode = random.pick(&[0o700, 0o755, 0o640, 0o4755, 0o2770, 0o1777]);
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    if random.one_in(2) {
        let value = random.below(1000).to_string();
        lsetxattr(path, "user.note", value.as_bytes(), XattrFlags::empty()).unwrap();
    }
}

pub fn checksum(bytes: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    format!("{} bytes, checksum {:x}", bytes.len(), hasher.finish())
}

/// Returns the type, mode, owner, content and extended attributes of each file, by relative path.
pub fn describe(root: &Path) -> BTreeMap<String, String> {
    let mut tree = BTreeMap::new();
    let mut first_names = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(root).unwrap().display().to_string();
        let Ok(file) = path.symlink_metadata() else {
            tree.insert(name, "cannot be read".into());
            continue;
        };
        let mut text = format!("{:o} {}:{}", file.mode(), file.uid(), file.gid());
        if file.is_dir() {
            let entries = fs::read_dir(&path).unwrap();
            let mut entries: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
            entries.sort();
            pending.extend(entries);
        } else if file.is_symlink() {
            text += &format!(" -> {}", path.read_link().unwrap().display());
        } else if file.is_file() {
            let first = first_names
                .entry((file.dev(), file.ino()))
                .or_insert(name.clone());
            text += &format!(" {}, inode of {first}", checksum(&fs::read(&path).unwrap()));
        }
        tree.insert(name, format!("{text} {:?}", attributes(&path)));
    }
    tree
}

fn attributes(path: &Path) -> BTreeMap<String, String> {
    let mut buffer = [0_u8; 1024];
    let length = llistxattr(path, &mut buffer).unwrap();
    let names = String::from_utf8_lossy(&buffer[..length]).into_owned();
    let mut attributes = BTreeMap::new();
    for name in names.split_terminator('\0') {
        let length = lgetxattr(path, name, &mut buffer).unwrap();
        let digits = buffer[..length].iter().map(|byte| format!("{byte:02x}"));
        attributes.insert(name.to_owned(), digits.collect::<Vec<_>>().concat());
    }
    attributes
}
