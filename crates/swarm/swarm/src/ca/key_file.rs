//! `swarm-node.key`: the node's private key. On managers its headers hold the keys of their store, where Docker's managers keep
//! theirs. With autolock, all of it is encrypted.

use base64::prelude::*;
use pem::{EncodeConfig, LineEnding, Pem};

use super::Error;
use super::unlock_key::{Lock, UnlockKey, open, seal};

const PLAIN: &str = "PRIVATE KEY";
const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";

const LOCK_VERSION: &str = "kek-version";
const STORE_KEY: &str = "raft-dek";
const NEXT_STORE_KEY: &str = "raft-dek-pending";
const REPLACE_STORE_KEY: &str = "raft-dek-needs-rotation";

/// The contents of the file, decrypted.
pub(super) struct NodeKey {
    /// `PRIVATE KEY` (PKCS #8). Keys of old Docker versions have another form until their renewal.
    tag: String,
    der: Vec<u8>,
    pub store: StoreKeys,
}

/// The keys that encrypt a manager's store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoreKeys {
    pub current: Option<raft_store::Key>,
    /// The store is being encrypted with this one.
    pub next: Option<raft_store::Key>,
    /// The current key was readable on disk, before autolock was turned on.
    pub replace: bool,
}

impl NodeKey {
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        let pem = pem::parse(pem).map_err(damaged)?;
        Ok(Self {
            tag: pem.tag().to_owned(),
            der: pem.into_contents(),
            store: StoreKeys::default(),
        })
    }

    /// Returns the private key alone.
    pub fn to_pem(&self) -> Vec<u8> {
        encode(&Pem::new(&*self.tag, &*self.der)).into_bytes()
    }

    /// Fails with [`Error::Locked`] if the file is encrypted and `unlock` is not its key.
    pub fn decode(file: &[u8], unlock: Option<&UnlockKey>) -> Result<(Self, Lock), Error> {
        let pem = pem::parse(file).map_err(damaged)?;
        let (tag, der, key) = match pem.tag() {
            ENCRYPTED => {
                let key = unlock.ok_or(Error::Locked)?;
                (PLAIN, key.decrypt_private_key(pem.contents())?, Some(key))
            }
            tag => (tag, pem.contents().to_vec(), None),
        };
        let header = |name| pem.headers().get(name);
        let store_key = |name| -> Result<_, Error> {
            let Some(text) = header(name) else {
                return Ok(None);
            };
            let record = BASE64_STANDARD.decode(text).map_err(damaged)?;
            let bytes = open(&record, key)?.try_into();
            let bytes =
                bytes.map_err(|_| damaged(format!("the header {name} has a wrong size")))?;
            Ok(Some(raft_store::Key::new(bytes)))
        };
        let store = StoreKeys {
            current: store_key(STORE_KEY)?,
            next: store_key(NEXT_STORE_KEY)?,
            replace: header(REPLACE_STORE_KEY).is_some(),
        };
        let lock = Lock {
            key: key.cloned(),
            version: header(LOCK_VERSION)
                .map_or(Ok(0), str::parse)
                .map_err(damaged)?,
        };
        let tag = tag.to_owned();
        Ok((Self { tag, der, store }, lock))
    }

    pub fn encode(&self, lock: &Lock) -> Result<String, Error> {
        let key = lock.key.as_ref();
        let mut pem = match key {
            Some(key) => Pem::new(ENCRYPTED, key.encrypt_private_key(&self.der)?),
            None => Pem::new(&*self.tag, &*self.der),
        };
        let mut headers = vec![(LOCK_VERSION, lock.version.to_string())];
        for (name, store_key) in [
            (STORE_KEY, &self.store.current),
            (NEXT_STORE_KEY, &self.store.next),
        ] {
            if let Some(store_key) = store_key {
                let record = seal(store_key.bytes(), key)?;
                headers.push((name, BASE64_STANDARD.encode(record)));
            }
        }
        if self.store.replace {
            headers.push((REPLACE_STORE_KEY, "true".into()));
        }
        for (name, value) in headers {
            pem.headers_mut().add(name, &value).map_err(damaged)?;
        }
        Ok(encode(&pem))
    }
}

fn encode(pem: &Pem) -> String {
    pem::encode_config(pem, EncodeConfig::new().set_line_ending(LineEnding::LF))
}

fn damaged(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("this node's key is damaged: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by Docker 20.10 after `docker swarm init --autolock`.
    const DOCKER: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----
kek-version: 0
raft-dek: CAESMKsLVb1Y1lhZcDkXyp2XUpR6m3eoAM6wSwYqDpYgi42IZItqZOd4ioORT+j5l4u4URoYpYyCoW5PBFAzPGVc2/rmXoMC/2uAPlAa

MIHeMEkGCSqGSIb3DQEFDTA8MBsGCSqGSIb3DQEFDDAOBAjf2y5PjsXNJAICCAAw
HQYJYIZIAWUDBAEqBBCv+V6TmH5tvOX3UHYZiCjIBIGQvzIkZWw5G3ZIevn11dsZ
K9j2/HPf13k6vfMa2x/FfbBgXy9l1lcolwLiLfYIglttM6AwE/8GhF5Hy+oTWscF
TwGHA9FRQQM7LLrnI7Sw2V7D4hQ81HeWk35TpsJj/sWvNyQp/vXbiQ4g4oOoAOrI
1IoKw9yFEhfYDcxh/S0xj5k12LCP+TiKtyy3vTxa+JCf
-----END ENCRYPTED PRIVATE KEY-----
";
    const UNLOCK_KEY: &str = "SWMKEY-1-Mw+4CUgZJCwOj4sNIyxrmhDaeX6eK7vyMe/bHGba4ng";

    #[test]
    fn locked_file_of_docker_is_read_and_written_the_same_way() {
        let unlock = UnlockKey::parse(UNLOCK_KEY).unwrap();
        let (key, lock) = NodeKey::decode(DOCKER.as_bytes(), Some(&unlock)).unwrap();
        rcgen::KeyPair::from_pem(std::str::from_utf8(&key.to_pem()).unwrap()).unwrap();
        assert!(key.store.current.is_some() && key.store.next.is_none() && !key.store.replace);
        assert_eq!((lock.version, lock.key.as_ref()), (0, Some(&unlock)));

        let again = key.encode(&lock).unwrap();
        assert_eq!(again.len(), DOCKER.len());
        for text in [DOCKER, &again] {
            let wrong = UnlockKey::parse("SWMKEY-1-BwcH").unwrap();
            for unlock in [None, Some(&wrong)] {
                let refused = NodeKey::decode(text.as_bytes(), unlock);
                assert!(matches!(refused, Err(Error::Locked)));
            }
        }
        let (same, _) = NodeKey::decode(again.as_bytes(), Some(&unlock)).unwrap();
        assert_eq!((same.der, same.store), (key.der, key.store));
    }

    #[test]
    fn all_headers_are_kept() {
        let mut key =
            NodeKey::from_pem(&crate::ca::root::Request::create().unwrap().key_pem).unwrap();
        key.store = StoreKeys {
            current: Some(raft_store::Key::new([1; 32])),
            next: Some(raft_store::Key::new([2; 32])),
            replace: true,
        };
        let lock = Lock {
            key: None,
            version: 7,
        };
        let file = key.encode(&lock).unwrap();
        let (same, same_lock) = NodeKey::decode(file.as_bytes(), None).unwrap();
        assert_eq!((same.store, same_lock), (key.store, lock));
        assert!(NodeKey::decode(b"nothing", None).is_err());
    }
}
