//! Reads text files that people write, in the encodings that their editors choose.

use std::io;
use std::path::Path;

/// Reads UTF-8 or UTF-16, told apart by the byte order mark, and turns CRLF into LF. Invalid bytes become U+FFFD, so that a
/// comment in Latin-1 does not hide the rest.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?))
}

fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, _) = bytes.as_chunks();
        String::from_utf16_lossy(&pairs.iter().map(|&pair| unit(pair)).collect::<Vec<_>>())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    };
    text.replace("\r\n", "\n")
}

#[test]
fn all_encodings_give_the_same_text() {
    let units = || "\u{feff}ä\r\nb".encode_utf16();
    for bytes in [
        "ä\nb".into(),
        "\u{feff}ä\r\nb".into(),
        units().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        units().flat_map(u16::to_be_bytes).collect(),
    ] {
        assert_eq!(decode(&bytes), "ä\nb");
    }
    assert_eq!(decode(b"# \xe4\nb"), "# \u{fffd}\nb");
}
