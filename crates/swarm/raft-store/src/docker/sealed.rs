//! SwarmKit's encryption of data on disk: a `MaybeEncryptedRecord` with XSalsa20 and Poly1305, NaCl's secretbox.

use crypto_secretbox::aead::Aead as _;
use crypto_secretbox::{KeyInit as _, Nonce, XSalsa20Poly1305};
use prost::Message as _;
use swarm_wire::pb::MaybeEncryptedRecord;
use swarm_wire::pb::maybe_encrypted_record::Algorithm;

use crate::key::Key;

pub fn seal(key: &Key, data: &[u8]) -> Result<Vec<u8>, String> {
    let mut nonce = [0; 24];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| "the system has no random numbers")?;
    let sealed = XSalsa20Poly1305::new(key.bytes().into())
        .encrypt(Nonce::from_slice(&nonce), data)
        .map_err(|_| "failed to encrypt")?;
    let record = MaybeEncryptedRecord {
        algorithm: Algorithm::SecretboxSalsa20Poly1305.into(),
        data: sealed,
        nonce: nonce.to_vec(),
    };
    Ok(record.encode_to_vec())
}

/// Tries all keys.
pub fn open(keys: &[Key], sealed: &[u8]) -> Result<Vec<u8>, String> {
    let record =
        MaybeEncryptedRecord::decode(sealed).map_err(|error| format!("not encrypted: {error}"))?;
    match record.algorithm() {
        Algorithm::SecretboxSalsa20Poly1305 if record.nonce.len() == 24 => {}
        Algorithm::FernetAes128Cbc => {
            return Err("it is encrypted for FIPS mode, which is not supported".into());
        }
        _ => return Err("not encrypted".into()),
    }
    let nonce = Nonce::from_slice(&record.nonce);
    let open = |key: &Key| {
        let cipher = XSalsa20Poly1305::new(key.bytes().into());
        cipher.decrypt(nonce, record.data.as_slice()).ok()
    };
    keys.iter()
        .find_map(open)
        .ok_or_else(|| "it is damaged, or encrypted with another key than this node's".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_opened_with_its_key_only() {
        let [old, new] = [Key::new([1; 32]), Key::new([2; 32])];
        let mut sealed = seal(&new, b"data").unwrap();
        assert_eq!(open(&[old.clone(), new.clone()], &sealed).unwrap(), b"data");
        assert!(open(&[old], &sealed).is_err());
        sealed[5] ^= 1;
        assert!(open(std::slice::from_ref(&new), &sealed).is_err());
        assert!(open(&[new], b"").is_err());
    }

    /// The example of NaCl's documentation, `tests/secretbox.c`: first the tag, then the encrypted data.
    #[test]
    fn format_is_nacls() {
        let key = "1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389";
        let nonce = "69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37";
        let bytes = |hex: &str| -> Vec<u8> {
            let digits = hex.as_bytes().chunks(2);
            let byte = |d| u8::from_str_radix(std::str::from_utf8(d).unwrap(), 16).unwrap();
            digits.map(byte).collect()
        };
        let cipher = XSalsa20Poly1305::new_from_slice(&bytes(key)).unwrap();
        let sealed = cipher.encrypt(Nonce::from_slice(&bytes(nonce)), [0xbe, 0x07].as_slice());
        assert_eq!(sealed.unwrap()[16..], [0x8e, 0x99]);
    }
}
