//! Reads text files that people write, in the encodings that their editors choose.

use std::io;
use std::path::Path;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and drops the mark. Invalid bytes become U+FFFD, so that a comment in Latin-1
/// does not hide the rest.
pub fn decode_text(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Reads a file with [`decode_text`].
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode_text(&std::fs::read(path)?))
}

/// Parses JSON that a person has written. The error names what editors and web pages put there.
pub fn parse_json(text: &str) -> serde_json::Result<serde_json::Value> {
    serde_json::from_str(text).map_err(|error| {
        let line = text.lines().nth(error.line().saturating_sub(1));
        let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
        let found = match rest.and_then(|rest| rest.chars().next()) {
            _ if error.is_eof() => return error,
            Some('/' | '#') => "a comment, which JSON does not allow",
            Some('“' | '”' | '„' | '‘' | '’') => "a curly quote: write \" instead",
            Some('\'') => "a single quote: write \" instead",
            Some('\u{a0}' | '\u{202f}') => "a no-break space: write an ordinary space instead",
            Some('\u{200b}' | '\u{feff}') => "a zero-width space: type the line again",
            Some('\u{ff00}'..='\u{ff5e}') => "a full-width character: type it again in ASCII",
            Some('`') => "a backtick: remove Markdown's fence",
            Some('<') => "markup: this is no JSON file",
            Some('A'..='Z') => "a word without quotes: only true, false and null need none",
            _ => return error,
        };
        serde::de::Error::custom(format!("line {} has {found}", error.line()))
    })
}

#[test]
fn all_encodings_give_the_same_text() {
    let units = || "\u{feff}ä\nb".encode_utf16();
    for bytes in [
        "ä\nb".into(),
        "\u{feff}ä\nb".into(),
        units().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        units().flat_map(u16::to_be_bytes).collect(),
    ] {
        assert_eq!(decode_text(&bytes), "ä\nb");
    }
    assert_eq!(decode_text(b"# \xe4\nb"), "# \u{fffd}\nb");
}

#[test]
fn errors_in_json_name_the_character() {
    for (text, found) in [
        ("{\n // debug\n}", "line 2 has a comment"),
        ("{\"ä\": 1 # one\n}", "line 1 has a comment"),
        ("```json\n{}", "a backtick"),
        ("{\"debug\"：true}", "full-width"),
        ("{\"debug\": True}", "a word without quotes"),
        ("{“debug”: true}", "a curly quote"),
        ("{\"debug\":\u{a0}true}", "a no-break space"),
        ("{\"debug\": true,}", "trailing comma"),
    ] {
        let error = parse_json(text).unwrap_err().to_string();
        assert!(error.contains(found), "{text}: {error}");
    }
}
