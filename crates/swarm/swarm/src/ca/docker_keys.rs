//! The keys with which a Docker manager encrypts its log. They are in headers of the node's private key.

use std::path::Path;

use raft_store::Key;

use super::key_file::{NodeKey, StoreKeys};
use super::unlock_key::Lock;
use super::{Error, files};

/// Returns the key and, while Docker is replacing it, the next one. `dir` is Docker's `swarm`.
pub fn docker_log_keys(dir: &Path) -> Result<Vec<Key>, Error> {
    let keys = read(dir)?.0.store;
    Ok(keys.current.into_iter().chain(keys.next).collect())
}

/// Replaces the keys by one, or removes them: workers have none.
pub fn set_docker_log_key(dir: &Path, key: Option<&Key>) -> Result<(), Error> {
    let (mut file, lock) = read(dir)?;
    file.store = StoreKeys {
        current: key.cloned(),
        ..StoreKeys::default()
    };
    files::write_key(dir, &file, &lock)
}

fn read(dir: &Path) -> Result<(NodeKey, Lock), Error> {
    let file = files::read_key(dir, None)?;
    file.ok_or_else(|| Error::Other(format!("{}: no node certificate", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_dockers_form() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("certificates")).unwrap();
        let write = |record: &str| {
            let file = format!(
                "-----BEGIN PRIVATE KEY-----\nkek-version: 7\nraft-dek: {record}\nraft-dek-pending: {record}\n\nAAAA\n-----END PRIVATE KEY-----\n"
            );
            std::fs::write(dir.path().join("certificates/swarm-node.key"), file).unwrap();
        };
        write(&format!("Eg{}==", "B".repeat(44)));
        assert!(docker_log_keys(dir.path()).is_err());
        write(&format!("EiAA{}==", "A".repeat(42)));
        assert_eq!(docker_log_keys(dir.path()).unwrap().len(), 2);
        for key in [Some(Key::new([3; 32])), None] {
            set_docker_log_key(dir.path(), key.as_ref()).unwrap();
            let keys = docker_log_keys(dir.path()).unwrap();
            assert_eq!(keys, key.into_iter().collect::<Vec<_>>());
            assert_eq!(read(dir.path()).unwrap().1.version, 7);
        }
    }
}
