//! The managers' shared keys: the one in use, and while that is being replaced, another one.
//!
//! All managers get a new key before the leader uses it. Who reads the log finds out which one is in use: it opened the newest entry.

use parking_lot::{Mutex, MutexGuard};

use crate::error::Error;
use crate::key::{Cipher, Key};

pub struct Keys(Mutex<Vec<(Key, Cipher)>>);

impl Keys {
    /// The first one is taken to be in use until something was read.
    pub fn new(keys: &[Key]) -> Result<Self, Error> {
        let ciphers = keys.iter().map(with_cipher).collect::<Result<_, _>>()?;
        Ok(Self(Mutex::new(ciphers)))
    }

    /// The key in use comes first.
    fn ordered(&self) -> MutexGuard<'_, Vec<(Key, Cipher)>> {
        self.0.lock()
    }

    pub fn in_use(&self) -> Option<Key> {
        self.ordered().first().map(|(key, _)| key.clone())
    }

    /// Also reads what is encrypted with this key from now on, and forgets all others but the one in use.
    pub fn accept(&self, key: &Key) -> Result<(), Error> {
        let mut keys = self.ordered();
        keys.truncate(1);
        if keys.iter().all(|(known, _)| known != key) {
            keys.push(with_cipher(key)?);
        }
        Ok(())
    }

    /// Encrypts with this key from now on.
    pub fn switch(&self, key: &Key) -> Result<(), Error> {
        let mut keys = self.ordered();
        let known = keys.iter().position(|(known, _)| known == key);
        match known {
            Some(place) => keys.swap(0, place),
            None => keys.insert(0, with_cipher(key)?),
        }
        Ok(())
    }

    pub fn seal(&self, place: u64, value: &[u8]) -> Result<Vec<u8>, Error> {
        let keys = self.ordered();
        let (_, cipher) = keys
            .first()
            .ok_or_else(|| Error::Storage("this manager has no key for the store".into()))?;
        cipher.seal(place, value)
    }

    /// Returns `None` if the value was damaged, moved, or encrypted with an unknown key.
    pub fn open(&self, place: u64, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut keys = self.ordered();
        let mut numbered = keys.iter().enumerate();
        let (used, value) = numbered
            .find_map(|(number, (_, cipher))| Some((number, cipher.open(place, sealed)?)))?;
        keys.swap(0, used);
        Some(value)
    }
}

fn with_cipher(key: &Key) -> Result<(Key, Cipher), Error> {
    Ok((key.clone(), key.cipher()?))
}
