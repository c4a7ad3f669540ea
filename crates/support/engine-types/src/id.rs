//! Ids of containers, networks and other objects: 64 hex digits.

use crate::{Error, Result};

/// Returns the first twelve digits, which listings print and containers have as their host name.
pub fn short(id: &str) -> &str {
    let digits = id.trim_prefix("sha256:");
    digits.get(..12).unwrap_or(digits)
}

/// Whether `text` is a whole id: 64 lower-case hex digits.
pub fn is_id(text: &str) -> bool {
    text.len() == 64 && is_hex(text)
}

/// Whether `text` is one or more lower-case hex digits.
pub fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// Draws a new id.
pub fn random() -> Result<String> {
    draw(|bytes| {
        getrandom::fill(bytes).map_err(|e| Error::system(format!("read random bytes: {e}")))
    })
}

/// Draws again when the short form is a decimal number, as moby's `stringid` does: programs take such a host name for a
/// number or an IP address.
fn draw(mut fill: impl FnMut(&mut [u8]) -> Result<()>) -> Result<String> {
    let mut bytes = [0; 32];
    loop {
        fill(&mut bytes)?;
        let id = hex::encode(bytes);
        if !short(&id).bytes().all(|b| b.is_ascii_digit()) {
            return Ok(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_form_is_never_a_number() {
        let mut source = [0x12, 0x99, 0x1a, 0x34].into_iter();
        let id = draw(|bytes| {
            bytes.fill(source.next().unwrap());
            Ok(())
        });
        assert_eq!(id.unwrap(), "1a".repeat(32));
        assert_eq!(random().unwrap().len(), 64);
    }

    #[test]
    fn short_form_of_any_id() {
        for (id, expected) in [
            ("0123456789abcdef", "0123456789ab"),
            ("sha256:0123456789abcdef", "0123456789ab"),
            ("short", "short"),
        ] {
            assert_eq!(short(id), expected);
        }
    }
}
