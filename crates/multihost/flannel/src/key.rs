//! This host's WireGuard key, in a file that only root can read.

use std::io::ErrorKind;
use std::path::Path;

use aws_lc_rs::agreement::{PrivateKey, X25519};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use netstate::SecretKey;

#[derive(Clone, Debug)]
pub struct KeyPair {
    pub private: SecretKey,
    pub public: [u8; 32],
}

impl KeyPair {
    /// Reads the key, or creates one if there is no file.
    pub fn load(file: &Path) -> std::io::Result<Self> {
        let text = match std::fs::read_to_string(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let text = STANDARD.encode(rand::random::<[u8; 32]>());
                disk::replace_file(file, text.as_bytes(), 0o600, disk::Survives::PowerCut)?;
                text
            }
            read => read?,
        };
        let private = parse(&text).and_then(Self::new);
        private.ok_or_else(|| {
            std::io::Error::new(ErrorKind::InvalidData, "the file has no WireGuard key")
        })
    }

    /// Reads the key, or makes one up if there is no file.
    pub fn peek(file: &Path) -> std::io::Result<Self> {
        if file.try_exists()? {
            return Self::load(file);
        }
        Self::new(rand::random()).ok_or(ErrorKind::InvalidData.into())
    }

    fn new(mut private: [u8; 32]) -> Option<Self> {
        // The kernel sets these bits, too (RFC 7748).
        private[0] &= 0xf8;
        private[31] = private[31] & 0x7f | 0x40;
        let public = PrivateKey::from_private_key(&X25519, &private)
            .ok()?
            .compute_public_key()
            .ok()?;
        let public = public.as_ref().try_into().ok()?;
        Some(Self {
            private: SecretKey(private),
            public,
        })
    }
}

/// Parses a key in base64.
pub fn parse(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

pub fn to_text(key: &[u8; 32]) -> String {
    STANDARD.encode(key)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    /// The example of RFC 7748, section 6.1.
    #[test]
    fn public_key_follows_from_the_private_one() {
        let private = "XasIfmJKikt54X+Lg4AO5m87sSkmGLb9HC+LJ/+I4Os=";
        let pair = KeyPair::new(parse(private).unwrap()).unwrap();
        assert_eq!(
            to_text(&pair.public),
            "3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08="
        );
        assert_eq!(format!("{:?}", pair.private), "SecretKey");
    }
}
