//! Reads a unit's `EnvironmentFile` as systemd does, such as `/etc/default/pontoon`.

use std::collections::BTreeMap;

pub const OWN_ENVIRONMENT: &str = "/etc/default/pontoon";

#[derive(Default)]
pub struct EnvironmentFile {
    pub variables: BTreeMap<String, String>,
    /// The assignments that systemd ignores, each with its reason. Values are left out, because they may hold passwords.
    pub dropped: Vec<String>,
}

impl EnvironmentFile {
    /// A missing file is empty.
    pub fn read(path: &str) -> Self {
        let bytes = std::fs::read(path).unwrap_or_default();
        Self::parse(path, &String::from_utf8_lossy(&bytes))
    }

    fn parse(path: &str, text: &str) -> Self {
        let mut file = Self::default();
        let unreadable = || Self {
            dropped: vec![format!("systemd cannot read {path}: save it as UTF-8")],
            ..Self::default()
        };
        if text.contains('\0') {
            return unreadable();
        }
        let mut rest = text;
        while !rest.is_empty() {
            let (line, next) = rest.split_once(['\n', '\r']).unwrap_or((rest, ""));
            let number = 1 + text[..text.len() - rest.len()].matches('\n').count();
            let is_comment = line
                .trim_start_matches(['\u{feff}', ' ', '\t'])
                .starts_with(['#', ';']);
            if is_comment || !line.contains('=') {
                if is_comment
                    && line.ends_with('\\')
                    && next.starts_with(|c: char| c.is_ascii_alphabetic())
                {
                    file.dropped.push(format!(
                        "systemd before version 254 ignores line {} of {path}: the comment above it ends with a backslash",
                        number + 1
                    ));
                }
                rest = next;
                continue;
            }
            let name = line.split('=').next().unwrap_or_default();
            rest = &rest[name.len() + 1..];
            let value = take_value(&mut rest);
            let name = name.trim_matches([' ', '\t']);
            if value.contains(char::REPLACEMENT_CHARACTER) {
                return unreadable();
            }
            if let Some(flaw) = flaw(name) {
                let text = format!("systemd ignores line {number} of {path}: {flaw}");
                file.dropped.push(text);
            } else {
                file.variables.insert(name.to_owned(), value);
            }
        }
        file
    }

    /// The arguments that `$variable` stands for in `ExecStart`.
    pub fn words(&self, variable: &str) -> Vec<String> {
        split_words(self.variables.get(variable).map_or("", String::as_str))
    }
}

/// Splits at white space outside quotes, as systemd does.
pub fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\\', _) => word.get_or_insert_default().extend(characters.next()),
            (' ' | '\t' | '\n' | '\r', None) => words.extend(word.take()),
            ('"' | '\'', None) => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            _ if quote == Some(character) => quote = None,
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

fn flaw(name: &str) -> Option<&'static str> {
    if name.starts_with('\u{feff}') {
        Some("the file begins with a byte order mark")
    } else if name.starts_with("export ") {
        Some("it begins with export")
    } else if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        None
    } else {
        Some("the variable's name has other characters than letters, digits and _")
    }
}

/// Reads a value up to the end of its line. Quotes count only before its first plain character, and may span lines.
fn take_value(rest: &mut &str) -> String {
    let mut value = String::new();
    let mut quote = None;
    let mut is_plain = false;
    let mut characters = rest.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            _ if quote == Some(character) => quote = None,
            ('\\', None | Some('"')) => match characters.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend([character, next]),
            },
            ('\n' | '\r', None) => break,
            (' ' | '\t', None) if !is_plain => {}
            ('"' | '\'', None) if !is_plain => quote = Some(character),
            _ => {
                is_plain = quote.is_none();
                value.push(character);
            }
        }
    }
    *rest = characters.as_str();
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_may_be_latin_1_and_none_may_go_on() {
        let dropped = |text| EnvironmentFile::parse("file", text).dropped.concat();
        assert_eq!(dropped("# gr\u{fffd}n\nA=1"), "");
        assert!(dropped("A=1\nB=gr\u{fffd}n").contains("save it as UTF-8"));
        assert!(dropped("# note \\\nA=1").contains("ignores line 2"));
    }

    #[test]
    fn flags_are_those_that_systemd_passes() {
        for (text, expected) in [
            ("A=--x 1\r\n", &["--x", "1"][..]),
            ("# A=0\n A = \"--x \\\n 1\"\nB=2", &["--x", "1"]),
            ("A='--x\n1'", &["--x", "1"]),
            ("A=\"--label 'a=b c'\"", &["--label", "a=b c"]),
            ("A=--label \"a=b c\"", &["--label", "a=b c"]),
            ("\u{feff}# a=b\nA=1\nA=2", &["2"]),
            ("A=\"\"", &[]),
        ] {
            let file = EnvironmentFile::parse("file", text);
            assert_eq!(file.words("A"), expected, "{text:?}");
            assert_eq!(file.dropped, [""; 0], "{text:?}");
        }
    }

    #[test]
    fn ignored_lines_are_named_without_their_values() {
        for (text, reason) in [
            (
                "\u{feff}A=secret",
                "line 1 of file: the file begins with a byte order mark",
            ),
            (
                "# one\r\n\r\nexport A=secret",
                "line 3 of file: it begins with export",
            ),
            ("A\u{a0}=secret", "line 1 of file: the variable's name"),
            ("A\0=\0", "UTF-8"),
        ] {
            let file = EnvironmentFile::parse("file", text);
            assert!(file.variables.is_empty(), "{text:?}");
            let dropped = file.dropped.concat();
            assert!(
                dropped.contains(reason) && !dropped.contains("secret"),
                "{dropped}"
            );
        }
    }
}
