//! Reads and writes `<dir>/certificates/`, with Docker's file names and modes.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use disk::Survives;

use super::key_file::NodeKey;
use super::unlock_key::{Lock, UnlockKey};
use crate::certificate::error::Error;

const ROOT: &str = "swarm-root-ca.crt";
pub(super) const CERT: &str = "swarm-node.crt";
const KEY: &str = "swarm-node.key";

pub(super) struct Stored {
    pub root_pem: Vec<u8>,
    pub cert_pem: Vec<u8>,
    pub key: NodeKey,
    pub lock: Lock,
}

/// Returns `None` if one of the files is missing, and fails with [`Error::Locked`] if `unlock` is not the key that they need.
pub(super) fn load(dir: &Path, unlock: Option<&UnlockKey>) -> Result<Option<Stored>, Error> {
    let certificates = dir.join("certificates");
    let (root, cert) = (certificates.join(ROOT), certificates.join(CERT));
    let (Some((key, lock)), Some(root_pem), Some(cert_pem)) =
        (read_key(dir, unlock)?, read(&root)?, read(&cert)?)
    else {
        return Ok(None);
    };
    Ok(Some(Stored {
        root_pem,
        cert_pem,
        key,
        lock,
    }))
}

/// Replaces all three files, or none: a new certificate is useless with the former key. They are
/// written under other names first, the key last, and count once that one exists.
pub(super) fn save(
    dir: &Path,
    root: &[u8],
    cert: &[u8],
    key: &NodeKey,
    lock: &Lock,
) -> Result<(), Error> {
    let certificates = dir.join("certificates");
    disk::create_dirs(&certificates, 0o700).map_err(|error| failed(&certificates, &error))?;
    finish_saving(&certificates)?;
    let key = key.encode(lock)?;
    for (name, bytes, mode) in [
        (ROOT, root, 0o644),
        (CERT, cert, 0o644),
        (KEY, key.as_bytes(), 0o600),
    ] {
        write(&staged(&certificates, name), bytes, mode)?;
    }
    finish_saving(&certificates)
}

fn staged(certificates: &Path, name: &str) -> PathBuf {
    certificates.join(format!("{name}.next"))
}

/// Gives the files of the last [`save`] their names, if it wrote all of them.
fn finish_saving(certificates: &Path) -> Result<(), Error> {
    if !staged(certificates, KEY).exists() {
        return Ok(());
    }
    for name in [ROOT, CERT, KEY] {
        let path = certificates.join(name);
        match disk::rename(&staged(certificates, name), &path, Survives::PowerCut) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(&path, &error)),
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn read_key(
    dir: &Path,
    unlock: Option<&UnlockKey>,
) -> Result<Option<(NodeKey, Lock)>, Error> {
    let certificates = dir.join("certificates");
    finish_saving(&certificates)?;
    let stored = read(&certificates.join(KEY))?;
    stored
        .map(|bytes| NodeKey::decode(&bytes, unlock))
        .transpose()
}

pub(super) fn write_key(dir: &Path, key: &NodeKey, lock: &Lock) -> Result<(), Error> {
    let path = dir.join("certificates").join(KEY);
    write(&path, key.encode(lock)?.as_bytes(), 0o600)
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(path, &error)),
    }
}

/// Replaces a file atomically.
pub(crate) fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    let written = disk::replace_file(path, bytes, mode, Survives::PowerCut);
    written.map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &std::io::Error) -> Error {
    Error::Other(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::ca::root::Request;

    #[test]
    fn certificate_and_key_match_wherever_saving_is_interrupted() {
        let key = || NodeKey::from_pem(&Request::create().unwrap().key_pem).unwrap();
        let (old, new) = (key(), key());
        // A directory in a file's place stops `save` at that step.
        for name in [ROOT, CERT, KEY] {
            for obstacle in [name.to_owned(), format!("{name}.next.tmp")] {
                let dir = tempfile::tempdir().unwrap();
                save(dir.path(), b"old", b"old", &old, &Lock::default()).unwrap();
                let path = dir.path().join("certificates").join(&obstacle);
                let replaced = fs::read(&path).and_then(|old| fs::remove_file(&path).map(|()| old));
                fs::create_dir(&path).unwrap();
                assert!(save(dir.path(), b"new", b"new", &new, &Lock::default()).is_err());
                fs::remove_dir(&path).unwrap();
                let (text, key) = match replaced {
                    Ok(old) => fs::write(&path, old).map(|()| (b"new", &new)).unwrap(),
                    Err(_) => (b"old", &old),
                };
                let stored = load(dir.path(), None).unwrap().unwrap();
                let found = (&*stored.root_pem, &*stored.cert_pem, stored.key.to_pem());
                assert_eq!(found, (&text[..], &text[..], key.to_pem()), "{obstacle}");
            }
        }
    }

    #[test]
    fn files_have_docker_s_modes_and_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        assert!(load(dir.path(), None).unwrap().is_none());
        let pem = Request::create().unwrap().key_pem;
        let key = NodeKey::from_pem(&pem).unwrap();
        for root in ["root", "root2"] {
            save(dir.path(), root.as_bytes(), b"cert", &key, &Lock::default()).unwrap();
        }
        let stored = load(dir.path(), None).unwrap().unwrap();
        assert_eq!(
            (&*stored.root_pem, &*stored.cert_pem, stored.key.to_pem()),
            (&b"root2"[..], &b"cert"[..], pem)
        );
        let mode = |name| {
            let path = dir.path().join("certificates").join(name);
            fs::metadata(path).unwrap().permissions().mode() & 0o777
        };
        assert_eq!((mode(ROOT), mode(CERT), mode(KEY)), (0o644, 0o644, 0o600));
        assert_eq!(
            fs::read_dir(dir.path().join("certificates"))
                .unwrap()
                .count(),
            3
        );
    }
}
