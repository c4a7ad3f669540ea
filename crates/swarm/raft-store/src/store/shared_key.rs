//! The key with which the managers of an external store encrypt it. All of them have the same one.

use super::{LogRunner, Store};
use crate::error::Error;
use crate::key::Key;
use crate::runner::Input;
use crate::storage::closed;

impl Store {
    /// Returns the key in use, if the store is external.
    pub fn shared_key(&self) -> Option<Key> {
        match &*self.0.log() {
            Some(LogRunner::External(runner)) => runner.keys.in_use(),
            _ => None,
        }
    }

    /// Also reads what is encrypted with this key from now on.
    pub fn accept_shared_key(&self, key: &Key) -> Result<(), Error> {
        match &*self.0.log() {
            Some(LogRunner::External(runner)) => runner.keys.accept(key),
            _ => Err(closed()),
        }
    }

    /// Replaces everything in the external store by something that is encrypted with this key. All managers have to have accepted
    /// it. Only the leader can.
    pub async fn use_shared_key(&self, key: &Key) -> Result<(), Error> {
        // Beside the newest snapshot, the one before it stays.
        for _ in 0..2 {
            let key = key.clone();
            let answer = self.request(|_, reply| Input::WriteWithKey { key, reply })?;
            answer.await.map_err(|_| closed())??;
        }
        Ok(())
    }
}
