use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use raft_store::{Key, Store};
use tokio::sync::Notify;

use super::key_file::{NodeKey, StoreKeys};
use super::unlock_key::{Lock, UnlockKey};
use super::{Error, MANAGER, files};
use crate::certificate;
use crate::tls::{Credentials, Live};

/// A node's certificate and key, and the root CA that it trusts. They are stored in `<dir>/certificates/`.
///
/// The fields keep their first values. Connections use `Identity::live`, which all clones share and a renewal changes.
#[derive(Clone)]
pub struct Identity {
    pub node_id: String,
    pub cluster_id: String,
    pub root_pem: Vec<u8>,
    pub cert_pem: Vec<u8>,
    pub key_pem: Vec<u8>,
    pub dir: PathBuf,
    pub(crate) live: Live,
    /// What the stored key is encrypted with. Held while the files change.
    lock: Arc<Mutex<Lock>>,
    /// Asks for a new certificate and key, because the present key was readable on disk before there was an unlock key.
    pub(crate) renew: Arc<Notify>,
}

impl Identity {
    /// Fails if the root did not sign the certificate, or if the key belongs to another one. The certificate may have expired.
    pub(crate) fn new(
        dir: &Path,
        root_pem: Vec<u8>,
        cert_pem: Vec<u8>,
        key_pem: Vec<u8>,
        lock: Lock,
    ) -> Result<Self, Error> {
        let leaf = certificate::Leaf::parse(&cert_pem)?;
        Ok(Self {
            live: Live::new(&root_pem, &cert_pem, &key_pem)?,
            node_id: leaf.subject.node_id,
            cluster_id: leaf.subject.cluster_id,
            root_pem,
            cert_pem,
            key_pem,
            dir: dir.to_owned(),
            lock: Arc::new(Mutex::new(lock)),
            renew: Arc::default(),
        })
    }

    /// Returns the private key of this node's tunnel. It follows from the certificate's, so it is locked and replaced with that.
    pub fn tunnel_key(&self) -> [u8; 32] {
        *self.live.get().tunnel_key
    }

    /// Reads the node's id, which needs no unlock key.
    pub fn stored_node_id(dir: &Path) -> Option<String> {
        let pem = std::fs::read(dir.join("certificates").join(files::CERT)).ok()?;
        Some(certificate::Leaf::parse(&pem).ok()?.subject.node_id)
    }

    /// Whether a join token names the root CA that this node trusts.
    pub fn is_token_of_own_swarm(&self, token: &str) -> bool {
        super::token::JoinToken::parse(token)
            .is_ok_and(|token| token.check(&self.live.get().root_pem).is_ok())
    }

    /// Reads the stored identity. Returns `None` if this node is not part of a swarm, and fails with [`Error::Locked`] if the files
    /// need an unlock key.
    pub fn load(dir: &Path) -> Result<Option<Self>, Error> {
        Self::unlock(dir, None)
    }

    /// Like [`Self::load`], for files that may be encrypted with `key`.
    pub fn unlock(dir: &Path, key: Option<&UnlockKey>) -> Result<Option<Self>, Error> {
        let Some(stored) = files::load(dir, key)? else {
            return Ok(None);
        };
        let key_pem = stored.key.to_pem();
        Self::new(dir, stored.root_pem, stored.cert_pem, key_pem, stored.lock).map(Some)
    }

    pub(crate) fn save(&self) -> Result<(), Error> {
        self.save_in(&self.dir)
    }

    /// Stores it in another directory than its own.
    pub fn save_in(&self, dir: &Path) -> Result<(), Error> {
        let lock = self.lock();
        let mut key = NodeKey::from_pem(&self.key_pem)?;
        if let Some((stored, _)) = files::read_key(dir, lock.key.as_ref())? {
            key.store = stored.store;
        }
        files::save(dir, &self.root_pem, &self.cert_pem, &key, &lock)
    }

    /// Stores a renewed certificate, and uses it for new connections. A node that is no longer a manager is not locked.
    pub(crate) fn replace(
        &self,
        root_pem: &[u8],
        cert_pem: &[u8],
        key_pem: &[u8],
        credentials: Credentials,
    ) -> Result<(), Error> {
        let mut lock = self.lock();
        let mut key = NodeKey::from_pem(key_pem)?;
        let new_lock = if credentials.leaf.subject.role == MANAGER {
            if let Some((stored, _)) = files::read_key(&self.dir, lock.key.as_ref())? {
                key.store = stored.store;
            }
            lock.clone()
        } else {
            Lock::default()
        };
        files::save(&self.dir, root_pem, cert_pem, &key, &new_lock)?;
        *lock = new_lock;
        self.live.replace(credentials);
        Ok(())
    }

    /// Replaces the root CA that this node trusts, and keeps its certificate.
    pub(crate) fn trust(&self, root_pem: &[u8]) -> Result<(), Error> {
        let lock = self.lock();
        let stored = files::load(&self.dir, lock.key.as_ref())?.ok_or_else(missing)?;
        let credentials = Credentials::new(root_pem, &stored.cert_pem, &stored.key.to_pem())?;
        files::save(&self.dir, root_pem, &stored.cert_pem, &stored.key, &lock)?;
        self.live.replace(credentials);
        Ok(())
    }

    /// Whether the present certificate is a manager's. It changes when the node is promoted or demoted.
    pub fn is_manager(&self) -> bool {
        self.live.get().leaf.subject.role == MANAGER
    }

    /// Waits until the certificate is for this role.
    pub async fn wait_for_role(&self, manager: bool) {
        let mut credentials = self.live.watch();
        let has_role = |credentials: &std::sync::Arc<Credentials>| {
            (credentials.leaf.subject.role == MANAGER) == manager
        };
        // The sender lives as long as `self`.
        let _ = credentials.wait_for(has_role).await;
    }

    /// Returns the key of this manager's store, and makes one for a new store.
    pub fn store_key(&self) -> Result<Key, Error> {
        self.update_key_file(|file, _| {
            let keys = &mut file.store;
            // The daemon ended while the key was being replaced.
            if let Some(next) = keys.next.take() {
                match Store::is_key_of(&self.dir.join("raft"), &next).map_err(other)? {
                    true => keys.current = Some(next),
                    false => keys.replace = true,
                }
            }
            match &keys.current {
                Some(key) => Ok(key.clone()),
                None => Ok(keys.current.insert(Key::random().map_err(other)?).clone()),
            }
        })
    }

    /// Returns the keys that the managers encrypt their external store with, and makes one for a new store. While the key is being
    /// replaced, there are two.
    pub(crate) fn shared_keys(&self) -> Result<Vec<Key>, Error> {
        self.update_key_file(|file, _| {
            let keys = &mut file.store;
            if keys.current.is_none() {
                keys.current = Some(Key::random().map_err(other)?);
            }
            Ok(keys.current.iter().chain(&keys.next).cloned().collect())
        })
    }

    /// Stores the managers' shared keys: the one in use, and perhaps the next.
    pub(crate) fn set_shared_keys(&self, keys: impl IntoIterator<Item = Key>) -> Result<(), Error> {
        let mut keys = keys.into_iter();
        self.update_key_file(|file, _| {
            file.store = StoreKeys {
                current: keys.next(),
                next: keys.next(),
                replace: false,
            };
            Ok(())
        })
    }

    /// Returns the key that the files are encrypted with.
    pub fn unlock_key(&self) -> Option<UnlockKey> {
        self.lock().key.clone()
    }

    /// Encrypts the files with the unlock key of `lock`, or with none. Returns whether that has changed something: a lock older than
    /// the present one does not.
    pub(crate) fn set_lock(&self, lock: Lock) -> Result<bool, Error> {
        let (changed, was_readable) = self.update_key_file(|file, present| {
            let is_newer = lock.version > present.version && lock.key != present.key;
            let changed = is_newer && self.is_manager();
            let was_readable = changed && present.key.is_none();
            file.store.replace |= was_readable;
            if changed {
                *present = lock;
            }
            Ok((changed, was_readable))
        })?;
        if was_readable {
            self.renew.notify_one();
        }
        Ok(changed)
    }

    /// Replaces the key of this manager's store if it was readable on disk before there was an unlock key.
    pub(crate) fn replace_store_key(&self, store: &Store) -> Result<(), Error> {
        let next = self.update_key_file(|file, _| {
            let keys = &mut file.store;
            if std::mem::take(&mut keys.replace) {
                keys.next = Some(Key::random().map_err(other)?);
            }
            Ok(keys.next.clone())
        })?;
        let Some(next) = next else {
            return Ok(());
        };
        store.replace_key(&next).map_err(other)?;
        self.update_key_file(|file, _| {
            file.store.current = file.store.next.take();
            Ok(())
        })
    }

    /// Returns the key of the present certificate.
    pub(super) fn present_key(&self) -> Result<Vec<u8>, Error> {
        let stored = files::read_key(&self.dir, self.lock().key.as_ref())?;
        let (key, _) = stored.ok_or_else(missing)?;
        Ok(key.to_pem())
    }

    fn update_key_file<T>(
        &self,
        update: impl FnOnce(&mut NodeKey, &mut Lock) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut lock = self.lock();
        let stored = files::read_key(&self.dir, lock.key.as_ref())?;
        let (mut file, _) = stored.ok_or_else(missing)?;
        let (old_keys, mut new_lock) = (file.store.clone(), lock.clone());
        let value = update(&mut file, &mut new_lock)?;
        if old_keys != file.store || *lock != new_lock {
            files::write_key(&self.dir, &file, &new_lock)?;
            *lock = new_lock;
        }
        Ok(value)
    }

    fn lock(&self) -> MutexGuard<'_, Lock> {
        self.lock.lock()
    }

    /// Returns when the certificate expires that connections use now.
    pub fn not_after(&self) -> SystemTime {
        self.live.get().leaf.not_after
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.not_after() <= SystemTime::now()
    }
}

fn missing() -> Error {
    Error::Other("this node's certificate is missing".into())
}

fn other(error: raft_store::Error) -> Error {
    Error::Other(error.to_string())
}
