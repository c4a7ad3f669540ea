//! Derives keys from the mesh's password, and from secrets that two hosts share.

use std::num::NonZeroU32;

use aws_lc_rs::hmac;
use ring::pbkdf2;
pub use tunnel::{HostKey, PublicKey};
use zeroize::Zeroize as _;

const SALT: &[u8] = b"pontoon-mesh";
/// Makes a guess at the password cost about a tenth of a second.
const ROUNDS: NonZeroU32 = NonZeroU32::new(400_000).unwrap();

#[derive(Clone)]
pub struct Secret([u8; 32]);

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl Secret {
    pub fn new(password: &str) -> Self {
        let mut key = [0; 32];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, ROUNDS, SALT, password.as_bytes(), &mut key);
        Self(key)
    }

    #[cfg(test)]
    pub fn for_test(password: u8) -> Self {
        Self([password; 32])
    }

    /// A key for one purpose. Nothing follows from it for others.
    pub fn key<const N: usize>(&self, purpose: &str) -> [u8; N] {
        const { assert!(N <= 64) };
        let secret = hmac::Key::new(hmac::HMAC_SHA512, &self.0);
        let tag = hmac::sign(&secret, purpose.as_bytes());
        let mut key = [0; N];
        key.copy_from_slice(&tag.as_ref()[..N]);
        key
    }

    /// A secret that takes both this one and `other` to know.
    pub fn mix(&self, other: &[u8; 32]) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &self.key::<32>("mix"));
        let mut mixed = [0; 32];
        mixed.copy_from_slice(hmac::sign(&secret, other).as_ref());
        Self(mixed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those of Python's `hashlib.pbkdf2_hmac`.
    #[test]
    fn a_password_gives_the_same_secret_in_every_release() {
        assert_eq!(
            Secret::new("one").0[..8],
            [174, 12, 107, 12, 96, 116, 122, 241]
        );
    }

    #[test]
    fn keys_differ_by_purpose() {
        let secret = Secret::new("one");
        assert_ne!(secret.key::<32>("a"), secret.key::<32>("b"));
        assert_eq!(secret.key::<16>("a"), Secret::new("one").key::<16>("a"));
    }
}
