//! Autolock: the unlock key, and what it encrypts. The formats are SwarmKit's, so that Docker can read the files.

use aws_lc_rs::rand;
use base64::prelude::*;
use crypto_secretbox::aead::Aead;
use crypto_secretbox::{KeyInit, Nonce, XSalsa20Poly1305};
use pkcs8::der::{Encode, asn1::OctetStringRef};
use pkcs8::pkcs5::{EncryptionScheme, pbes2};
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef};
use prost::Message;
use swarm_wire::pb::{Cluster, EncryptionKey, MaybeEncryptedRecord, maybe_encrypted_record};

use super::{Error, MANAGER};

const PREFIX: &str = "SWMKEY-1-";
const NONCE: usize = 24;
/// SwarmKit's. The key is random, so the iterations need not slow down a search.
const ITERATIONS: u32 = 2048;

/// Unlocks a manager after a restart. Users see it as `SWMKEY-1-…`.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey(Vec<u8>);

/// The unlock key that a node's files are encrypted with, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    pub key: Option<UnlockKey>,
    /// Version of the cluster object that has brought the key.
    pub version: u64,
}

impl Lock {
    /// Returns what the managers of a cluster have to encrypt their files with.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let version = cluster.meta.as_ref().and_then(|meta| meta.version);
        Self {
            key: UnlockKey::of(cluster),
            version: version.unwrap_or_default().index,
        }
    }
}

impl UnlockKey {
    pub fn parse(text: &str) -> Result<Self, Error> {
        text.strip_prefix(PREFIX)
            .and_then(|key| BASE64_STANDARD_NO_PAD.decode(key).ok())
            .filter(|key| !key.is_empty())
            .map(Self)
            .ok_or(Error::InvalidUnlockKey)
    }

    /// Returns the form in which managers send it to each other.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Returns the form for users. It is as secret as the key.
    pub fn to_text(&self) -> String {
        format!("{PREFIX}{}", BASE64_STANDARD_NO_PAD.encode(&self.0))
    }

    /// Returns the key that a cluster's managers are locked with.
    pub fn of(cluster: &Cluster) -> Option<Self> {
        let mut keys = cluster.unlock_keys.iter();
        let key = keys.find(|key| key.subsystem == MANAGER)?;
        Some(Self(key.key.clone()))
    }

    /// Gives a cluster an unlock key if its spec turns autolock on, and another one if `rotate`. Removes it if autolock is off.
    pub(crate) fn update(cluster: &mut Cluster, rotate: bool) -> Result<(), Error> {
        let spec = cluster.spec.as_ref();
        let autolock = spec.and_then(|spec| spec.encryption_config);
        let autolock = autolock.is_some_and(|config| config.auto_lock_managers);
        if autolock && !rotate && Self::of(cluster).is_some() {
            return Ok(());
        }
        cluster.unlock_keys.retain(|key| key.subsystem != MANAGER);
        if autolock {
            cluster.unlock_keys.push(EncryptionKey {
                subsystem: MANAGER.into(),
                key: random::<32>()?.into(),
                ..Default::default()
            });
        }
        Ok(())
    }

    /// Encrypts a PKCS #8 private key (DER).
    pub(super) fn encrypt_private_key(&self, der: &[u8]) -> Result<Vec<u8>, Error> {
        let (salt, iv) = (random::<8>()?, random::<16>()?);
        let parameters = pbes2::Parameters {
            kdf: pbes2::Kdf::Pbkdf2(pbes2::Pbkdf2Params {
                salt: pbes2::Salt::new(salt).map_err(failed)?,
                iteration_count: ITERATIONS,
                key_length: None,
                prf: pbes2::Pbkdf2Prf::HmacWithSha1,
            }),
            encryption: pbes2::EncryptionScheme::Aes256Cbc { iv },
        };
        let scheme = EncryptionScheme::from(parameters);
        let encrypted = scheme.encrypt(&self.0, der).map_err(failed)?;
        let info = EncryptedPrivateKeyInfoRef {
            encryption_algorithm: scheme,
            encrypted_data: OctetStringRef::new(&encrypted).map_err(failed)?,
        };
        info.to_der().map_err(failed)
    }

    /// Fails with [`Error::Locked`] if this is not the right key.
    pub(super) fn decrypt_private_key(&self, der: &[u8]) -> Result<Vec<u8>, Error> {
        let info = EncryptedPrivateKeyInfoRef::try_from(der).map_err(failed)?;
        let decrypted = info
            .encryption_algorithm
            .decrypt(&self.0, info.encrypted_data.as_bytes());
        let key = decrypted.map_err(|_| Error::Locked)?;
        // The padding of a wrongly decrypted key is right now and then.
        PrivateKeyInfoRef::try_from(key.as_slice()).map_err(|_| Error::Locked)?;
        Ok(key)
    }

    fn cipher(&self) -> XSalsa20Poly1305 {
        let mut key = [0; 32];
        let length = self.0.len().min(key.len());
        key[..length].copy_from_slice(&self.0[..length]);
        XSalsa20Poly1305::new(&key.into())
    }
}

impl std::fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UnlockKey(…)")
    }
}

/// Returns an encoded `MaybeEncryptedRecord`, which is encrypted if there is a key.
pub(super) fn seal(data: &[u8], key: Option<&UnlockKey>) -> Result<Vec<u8>, Error> {
    use maybe_encrypted_record::Algorithm;

    let record = match key {
        None => MaybeEncryptedRecord {
            algorithm: Algorithm::None.into(),
            data: data.into(),
            nonce: Vec::new(),
        },
        Some(key) => {
            let nonce = random::<NONCE>()?;
            let sealed = key.cipher().encrypt(&Nonce::from(nonce), data);
            MaybeEncryptedRecord {
                algorithm: Algorithm::SecretboxSalsa20Poly1305.into(),
                data: sealed.map_err(failed)?,
                nonce: nonce.into(),
            }
        }
    };
    Ok(record.encode_to_vec())
}

/// Reads a `MaybeEncryptedRecord`. Fails with [`Error::Locked`] if it is encrypted with another key.
pub(super) fn open(record: &[u8], key: Option<&UnlockKey>) -> Result<Vec<u8>, Error> {
    use maybe_encrypted_record::Algorithm;

    let record = MaybeEncryptedRecord::decode(record).map_err(failed)?;
    match (record.algorithm(), key) {
        (Algorithm::None, None) => Ok(record.data),
        (Algorithm::SecretboxSalsa20Poly1305, Some(key)) => {
            let nonce: [u8; NONCE] = record.nonce.try_into().map_err(|_| Error::Locked)?;
            let opened = key.cipher().decrypt(&Nonce::from(nonce), &*record.data);
            opened.map_err(|_| Error::Locked)
        }
        (Algorithm::FernetAes128Cbc, _) => Err(Error::Other(
            "this node's key belongs to a swarm in FIPS mode, which is not supported".into(),
        )),
        _ => Err(Error::Locked),
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).map_err(|_| Error::Other("the system has no random numbers".into()))?;
    Ok(bytes)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("this node's key is damaged: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the tests of SwarmKit's package `pkcs8`; the passphrase is `ponies`.
    const ENCRYPTED: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----
MIHOMEkGCSqGSIb3DQEFDTA8MBsGCSqGSIb3DQEFDDAOBAiGRncJ5A+72AICCAAw
HQYJYIZIAWUDBAEqBBA0iGGDrKda4SbsQlW8hgiOBIGA1rDEtNqghfQ+8AtdB7kY
US05ElIO2ooXviNo0M36Shltv+1ntd/Qxn+El1B+0BT8MngB8yBV6oFach1dfKvR
PkeX/+bOnd1WTKMx3IPNMWxbA9YPTeoaObaKI7awvI03o51HLd+a5BuHJ55N2CX4
aMbljbOLAjpZS3/VnQteab4=
-----END ENCRYPTED PRIVATE KEY-----";
    const DECRYPTED: &str = "-----BEGIN PRIVATE KEY-----
MHgCAQAwEAYHKoZIzj0CAQYFK4EEACEEYTBfAgEBBBwCTYvOWrsYitgVHwD6F4GH
1re5Oe05CtZ4PUgkoTwDOgAETRlz5X662R8MX3tcoTTZiE2psZScMQNo6X/6gH+L
5xPO1GTcpbAt8U+ULn/4S5Bgq+WIgA8bI4g=
-----END PRIVATE KEY-----";

    #[test]
    fn private_keys_are_encrypted_as_swarmkit_does() {
        let der = |pem: &str| pem::parse(pem).unwrap().into_contents();
        let key = UnlockKey(b"ponies".to_vec());
        let plain = key.decrypt_private_key(&der(ENCRYPTED)).unwrap();
        assert_eq!(plain, der(DECRYPTED));
        let again = key.encrypt_private_key(&plain).unwrap();
        assert_eq!(again.len(), der(ENCRYPTED).len());
        assert_eq!(key.decrypt_private_key(&again).unwrap(), plain);
        // The second one leaves a valid padding.
        for wrong in ["pony", "36"] {
            let wrong = UnlockKey(wrong.into());
            let refused = wrong.decrypt_private_key(&der(ENCRYPTED));
            std::assert_matches!(refused, Err(Error::Locked));
        }
        assert!(key.decrypt_private_key(b"no key").is_err());
    }

    #[test]
    fn records_open_with_their_key_only() {
        let keys = [
            None,
            Some(UnlockKey(vec![1; 32])),
            Some(UnlockKey(vec![2; 32])),
        ];
        for key in &keys {
            let record = seal(b"data", key.as_ref()).unwrap();
            for other in &keys {
                let opened = open(&record, other.as_ref());
                assert_eq!(opened.ok(), (key == other).then(|| b"data".to_vec()));
            }
        }
        assert!(open(b"\xff", None).is_err());
    }

    #[test]
    fn text_form_is_docker_s() {
        let text = "SWMKEY-1-BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";
        let key = UnlockKey::parse(text).unwrap();
        assert_eq!(key, UnlockKey(vec![7; 32]));
        assert_eq!(key.to_text(), text);
        for wrong in ["", "SWMKEY-1-", "SWMKEY-2-BwcH", "SWMKEY-1-BwcH=", "BwcH"] {
            assert!(UnlockKey::parse(wrong).is_err(), "{wrong}");
        }
    }
}
