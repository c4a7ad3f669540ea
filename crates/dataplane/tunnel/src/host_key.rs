//! X25519 keys.

use std::fmt;

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::agreement::{self, X25519};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

pub type PublicKey = [u8; 32];

/// A host's private X25519 key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostKey(pub(crate) [u8; 32]);

impl HostKey {
    pub fn generate() -> Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).context("cannot read random bytes")?;
        Ok(Self(key))
    }

    fn private(&self) -> Result<agreement::PrivateKey> {
        Ok(agreement::PrivateKey::from_private_key(&X25519, &self.0)?)
    }

    pub fn public(&self) -> Result<PublicKey> {
        Ok(self.private()?.compute_public_key()?.as_ref().try_into()?)
    }

    /// The secret that this host shares with the owner of a public key.
    pub(crate) fn agree(&self, other: &PublicKey) -> Result<Zeroizing<[u8; 32]>> {
        let other = agreement::UnparsedPublicKey::new(&X25519, other);
        let shared = agreement::agree(&self.private()?, other, (), |shared| {
            shared.try_into().map(Zeroizing::new).map_err(drop)
        });
        shared.map_err(|()| anyhow!("unusable public key"))
    }
}

impl From<[u8; 32]> for HostKey {
    fn from(random: [u8; 32]) -> Self {
        Self(random)
    }
}

impl Drop for HostKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for HostKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostKey")
    }
}
