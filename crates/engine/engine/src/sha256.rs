//! SHA-256 of layers, blobs and build contexts.
//!
//! ring has vector code for processors without the SHA extensions, where the crate `sha2` takes three times as long.

use std::io::{self, Read, Write};

use ring::digest::{Context, SHA256};

pub(crate) struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    pub fn hex(self) -> String {
        hex::encode(self.0.finish())
    }

    /// Returns `sha256:…`.
    pub fn digest(self) -> String {
        format!("sha256:{}", self.hex())
    }
}

impl Write for Sha256 {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Hashes and counts the bytes that are read from `inner`, or written to it.
pub(crate) struct Hashing<T> {
    pub inner: T,
    pub hasher: Sha256,
    pub size: u64,
}

impl<T> Hashing<T> {
    pub fn new(inner: T) -> Self {
        Self {
            inner,
            hasher: Sha256::default(),
            size: 0,
        }
    }
}

impl<T: Read> Read for Hashing<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        self.size += length as u64;
        Ok(length)
    }
}

impl<T: Write> Write for Hashing<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..length]);
        self.size += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_that_pass_are_hashed() {
        let mut room = [0; 3];
        let mut written = Hashing::new(&mut room[..]);
        assert_eq!(written.write(b"abcdef").unwrap(), 3);
        let mut read = Hashing::new(&b"abc"[..]);
        assert_eq!(read.read(&mut [0; 8]).unwrap(), 3);
        assert_eq!((written.size, read.size), (3, 3));
        assert_eq!(written.hasher.digest(), registry::digest(b"abc"));
        assert_eq!(read.hasher.digest(), registry::digest(b"abc"));
    }
}
